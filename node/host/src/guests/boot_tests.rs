use ::env::guests::StoredDisk;
use bytes::Bytes;

use super::*;

struct EmptyFile;

#[env::boxed]
impl StoredFile for EmptyFile {
    fn size(&self) -> u64 {
        0
    }

    async fn read_at(&mut self, _: u64, _: usize) -> io::Result<Bytes> {
        Ok(Bytes::new())
    }
}

const DEFINITION: &str = "<domain type='kvm' xmlns:qemu='http://libvirt.org/schemas/domain/qemu/1.0'>
  <name>web</name><uuid>original</uuid><memory unit='KiB'>8388608</memory><vcpu cpuset='3'>4</vcpu>
  <memoryBacking><hugepages/></memoryBacking>
  <os><type>hvm</type><nvram template='/fw/vars'>/host/nvram</nvram></os>
  <devices>
    <emulator>/host/qemu</emulator>
    <disk type='block' device='disk'><source dev='/host/lv'/><target dev='vda'/><serial>kept</serial></disk>
    <disk type='file' device='disk'><source file='/host/unsaved'/><target dev='vdb'/></disk>
    <interface type='bridge'><source bridge='/host/br0'/><target dev='vda'/></interface>
    <filesystem><source dir='/host/share'/></filesystem>
    <hostdev mode='subsystem' type='usb'><source name='/host/key'/></hostdev>
    <input type='evdev'><source dev='/host/keyboard'/></input>
    <tpm><backend type='passthrough'><device path='/host/tpm'/></backend></tpm>
    <serial type='file'><source path='/host/log'/></serial>
    <graphics type='vnc' listen='/host/any'/><video><model type='qxl'/></video>
  </devices>
  <qemu:commandline><qemu:arg value='/host/netdev'/></qemu:commandline>
</domain>";

fn definition_with(available_kib: u64) -> io::Result<String> {
    let disk =
        StoredDisk { target: "vda".into(), format: "raw".into(), path: PathBuf::new(), image: Box::new(EmptyFile) };
    let guest = StoredGuest {
        name: "web & co".into(),
        definition: DEFINITION.into(),
        kept_from: None,
        disks: vec![disk],
        files: Vec::new(),
    };
    throwaway_definition(&guest, "copy", "new", Path::new("/work"), available_kib)
}

#[test]
fn copy_keeps_nothing_that_reaches_the_host_or_a_network() {
    let xml = definition_with(u64::MAX).unwrap();
    definition::parse(&xml).unwrap();
    for unwanted in ["/host/", "original", "hugepages", "cpuset", "<interface"] {
        assert!(!xml.contains(unwanted), "{unwanted} in {xml}");
    }
    for wanted in [
        "'/work/0.qcow2'",
        "'/work/agent'",
        "<serial>kept",
        "template='/fw/vars'>/work/nvram",
        AGENT_CHANNEL,
        SCREEN,
        "8388608",
    ] {
        assert!(xml.contains(wanted), "no {wanted} in {xml}");
    }
}

#[test]
fn copy_takes_at_most_half_of_the_free_memory() {
    assert!(definition_with(6 << 20).unwrap().contains("<memory unit='KiB'>3145728<"));
    assert!(definition_with(3 << 20).unwrap_err().to_string().contains("too little free memory"));
}
