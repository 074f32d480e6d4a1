"""A FUSE file system that refuses one kind of attribute with one error.

    refusing_fs.py DIRECTORY MOUNT_POINT

Each name such as `acl-EIO` in the mount point is a view of DIRECTORY, in which the calls for that attribute fail with that
error. This applies to the entries whose names begin with `file`, so that a restore's own probe finds nothing amiss.
"""

import ctypes
import errno
import os
import sys
from collections.abc import Callable
from typing import Any

import fusepy  # type: ignore[import-not-found, unused-ignore]

# The bytes that FS_IOC_GETFLAGS and FS_IOC_FSGETXATTR return. The kernel calls the second before it sets flags.
RESULT_BYTES = {0x80086601: 4, 0x801C581F: 28}
SET_FLAGS = 0x40086602
STAT_FIELDS = ("st_mode", "st_nlink", "st_size", "st_uid", "st_gid", "st_atime", "st_mtime", "st_ctime")


def attribute_of(operation: str, arguments: tuple[Any, ...]) -> str | None:
    if operation in ("getxattr", "setxattr"):
        return {"user.note": "xattr", "system.posix_acl_access": "acl"}.get(arguments[0])
    if operation == "ioctl" and arguments[0] == SET_FLAGS:
        return "flags"
    return {"listxattr": "list", "chown": "owner", "chmod": "mode", "utimens": "time"}.get(operation)


def stat(path: str, _handle: int | None = None) -> dict[str, int]:
    found = os.lstat(path)
    return {field: int(getattr(found, field)) for field in STAT_FIELDS}


def ioctl(_path: str, command: int, _argument: int, _handle: int, _flags: int, data: int) -> int:
    if command in RESULT_BYTES:
        ctypes.memset(data, 0, RESULT_BYTES[command])
    return 0


OPERATIONS: dict[str, Callable[..., Any]] = {
    "getattr": stat,
    "readdir": lambda path, _handle: [".", "..", *os.listdir(path)],
    "open": os.open,
    "create": lambda path, mode: os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, mode),
    "read": lambda _path, size, offset, handle: os.pread(handle, size, offset),
    "write": lambda _path, data, offset, handle: os.pwrite(handle, data, offset),
    "truncate": lambda path, size, _handle=None: os.truncate(path, size),
    "release": lambda _path, handle: os.close(handle),
    "mkdir": os.mkdir,
    "unlink": os.unlink,
    "chown": os.chown,
    "chmod": os.chmod,
    "utimens": os.utime,
    "listxattr": os.listxattr,
    "getxattr": os.getxattr,
    "setxattr": os.setxattr,
    "removexattr": os.removexattr,
    "ioctl": ioctl,
}


class RefusingFs:
    def __init__(self, directory: str) -> None:
        self.directory = directory

    # The library offers the kernel those operations that are attributes of this object.
    def __getattr__(self, operation: str) -> Callable[..., Any] | None:
        return OPERATIONS.get(operation)

    def __call__(self, operation: str, path: str, *arguments: Any) -> Any:
        view, _, relative = path[1:].partition("/")
        attribute, _, error = view.partition("-")
        if os.path.basename(relative).startswith("file") and attribute == attribute_of(operation, arguments):
            raise OSError(getattr(errno, error), error)
        return OPERATIONS[operation](os.path.join(self.directory, relative), *arguments)


fusepy.FUSE(RefusingFs(sys.argv[1]), sys.argv[2], hard_remove=True)
