//! Registers a restored guest with this host's libvirt. Everything blocks.

use std::{
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use ::env::guests::StoredGuest;
use quick_xml::escape::escape;

use super::{
    definition::{self, Definition, XmlEditor, child, devices, is_disk, random_uuid, target_of, text_of},
    libvirt::{Connection, virsh},
};

/// The file in a restored guest's directory that has the definition for this host.
const RESTORED_DEFINITION_FILE: &str = "restored.xml";

/// The plan for a guest on this host.
pub struct RestoredGuest {
    /// Its name here.
    pub name: String,
    /// The directory of its files.
    pub directory: PathBuf,
    /// The directory that each of its disks is restored into.
    pub disk_directories: Vec<PathBuf>,
    /// The directory for the state of its TPM.
    pub tpm_directory: PathBuf,
    /// The disks of its definition that the snapshot lacks, and that it therefore loses.
    pub missing_disks: Vec<String>,
    /// The guest here that has its name or its UUID, or uses its files.
    pub rival: Option<String>,
    xml: String,
}

impl RestoredGuest {
    /// Plans a guest in a new directory of `parent`. With a new name it is a copy, with its own UUID and MAC addresses.
    pub fn plan(guest: &StoredGuest, new_name: Option<&str>, parent: &Path) -> io::Result<Self> {
        let connection = Connection::open()?;
        let document = definition::parse(&guest.definition)?;
        let domain = document.root_element();
        let name = new_name.unwrap_or(&guest.name);
        let stored_uuid = text_of(domain, "uuid");
        let is_valid =
            !stored_uuid.is_empty() && stored_uuid.chars().all(|char| char.is_ascii_hexdigit() || char == '-');
        let uuid = if new_name.is_none() && is_valid { stored_uuid.into() } else { random_uuid() };
        let directory = parent.join(name);

        // Images from different directories may have the same name.
        let file_name = |index: usize| guest.disks[index].path.file_name().unwrap_or_default();
        let directory_of = |index: usize| {
            let is_taken = (0..index).any(|other| file_name(other) == file_name(index));
            if is_taken { directory.join(&guest.disks[index].target) } else { directory.clone() }
        };
        let disk_directories: Vec<PathBuf> = (0..guest.disks.len()).map(directory_of).collect();

        let mut editor = XmlEditor::new(&guest.definition);
        editor.set_own_files(domain, &directory);
        for element in domain.descendants() {
            let parent = element.parent_element().map_or("", |parent| parent.tag_name().name());
            match (parent, element.tag_name().name()) {
                ("domain", "name") => editor.replace(element, format!("<name>{}</name>", escape(name))),
                ("domain", "uuid") => editor.replace(element, format!("<uuid>{uuid}</uuid>")),
                // This host has its own program and labels.
                ("devices", "emulator") => editor.remove(element),
                ("domain", "seclabel") if element.attribute("type") == Some("dynamic") => editor.remove(element),
                // A copy must not share the original's identity, sockets or logs.
                ("interface", "mac") | ("backend", "source") | ("domain", "genid") | (_, "log")
                    if new_name.is_some() =>
                {
                    editor.remove(element)
                }
                ("system", "entry") if new_name.is_some() && element.attribute("name") == Some("uuid") => {
                    editor.remove(element)
                }
                ("channel", "source") if element.attribute("mode") == Some("bind") && new_name.is_some() => {
                    editor.remove(element)
                }
                _ => {}
            }
        }
        let mut missing_disks = Vec::new();
        for device in devices(domain).filter(|device| device.has_tag_name("disk")) {
            let target = target_of(device).unwrap_or_default();
            let source = child(device, "source");
            if let Some(index) = guest.disks.iter().position(|disk| disk.target == target) {
                editor.set_image(device, &disk_directories[index].join(file_name(index)), &guest.disks[index].format);
            } else if is_disk(&device) && source.is_some() {
                // Its path may be another guest's disk here.
                editor.remove(device);
                missing_disks.push(target.to_owned());
            } else if let Some(medium) =
                source.filter(|source| source.attribute("file").is_some_and(|path| !Path::new(path).exists()))
            {
                editor.remove(medium);
            }
        }

        let is_rival = |other: &Definition| {
            let uses_directory =
                other.disks.iter().filter_map(|disk| disk.path.as_ref()).any(|path| path.starts_with(&directory));
            other.name == name || other.uuid == uuid || uses_directory
        };
        let others: io::Result<Vec<Definition>> =
            connection.guests()?.iter().map(|uuid| Definition::load(uuid)).collect();
        let rival = others?.into_iter().find(is_rival).map(|other| other.name);
        let tpm_directory = connection.tpm_dir(&uuid);
        Ok(Self {
            name: name.into(),
            directory,
            disk_directories,
            tpm_directory,
            missing_disks,
            rival,
            xml: editor.finish(),
        })
    }

    /// The file that [`Self::define`] writes.
    pub fn definition_path(&self) -> PathBuf {
        self.directory.join(RESTORED_DEFINITION_FILE)
    }

    /// Defines the guest, whose files have been restored.
    pub fn define(&self) -> io::Result<()> {
        let path = self.definition_path();
        let _ = std::fs::remove_file(&path);
        // It may have the password of the guest's console.
        std::fs::OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)?
            .write_all(self.xml.as_bytes())?;
        virsh(["define", "--file", &path.to_string_lossy()]).map(drop)
    }
}
