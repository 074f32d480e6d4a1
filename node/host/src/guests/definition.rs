//! Reads and edits the XML that defines a guest.

use std::{
    io,
    ops::Range,
    path::{Path, PathBuf},
};

use quick_xml::escape::escape;
use roxmltree::{Document, Node};

use super::libvirt::virsh;

/// The elements of `<os>` that name a file which belongs to one guest. Each is stored under the element's name.
pub const OWN_FILES: [&str; 4] = ["dtb", "initrd", "kernel", "nvram"];

/// The facts about a guest that its backup needs.
pub struct Definition {
    pub name: String,
    pub uuid: String,
    /// The number of a running guest.
    pub id: Option<u32>,
    pub disks: Vec<DiskDefinition>,
    /// Those of [`OWN_FILES`] that it has.
    pub files: Vec<(&'static str, PathBuf)>,
    /// Whether the state of its TPM is not in libvirt's directory.
    pub has_own_tpm_path: bool,
}

#[derive(Debug, Clone)]
pub struct DiskDefinition {
    /// Its name, such as `vda`.
    pub target: String,
    /// The name of its device in a running QEMU.
    pub alias: Option<String>,
    /// Its image or block device, unless it is on a network.
    pub path: Option<PathBuf>,
    pub format: String,
    /// Whether the image is not encrypted, and is the disk's only file apart from backing files.
    pub is_plain: bool,
    pub is_read_only: bool,
    /// Whether other guests may write to it, whose changes this guest's QEMU does not see.
    pub is_shared: bool,
    /// Whether the guest sends its commands straight to the device, so that QEMU cannot keep a moment of it.
    pub is_passed_through: bool,
}

impl Definition {
    /// Asks libvirt for the guest as it is now. Blocks.
    pub fn load(uuid: &str) -> io::Result<Self> {
        Self::read(uuid, &virsh(["dumpxml", uuid])?)
    }

    /// The XML from which the guest can be defined again with its present disks. Blocks.
    pub fn to_restorable_xml(&self) -> io::Result<String> {
        let dump = |variant| virsh(["dumpxml", variant, "--security-info", &self.uuid]);
        let disks = |guest: &Self| -> Vec<_> {
            guest.disks.iter().map(|disk| (disk.target.clone(), disk.path.clone())).collect()
        };
        let for_next_start = dump("--inactive")?;
        if disks(&Self::read(&self.uuid, &for_next_start)?) == disks(self) {
            Ok(for_next_start)
        } else {
            dump("--migratable")
        }
    }

    fn read(uuid: &str, xml: &str) -> io::Result<Self> {
        let document = parse(xml)?;
        let domain = document.root_element();
        let own_file = |name: &'static str| {
            let element = descendant(domain, &["os", name])?;
            let path = child(element, "source").and_then(|source| source.attribute("file")).or(element.text())?;
            Some((name, PathBuf::from(path))).filter(|(_, path)| path.is_absolute())
        };
        Ok(Self {
            name: text_of(domain, "name").into(),
            uuid: uuid.into(),
            id: domain.attribute("id").and_then(|id| id.parse().ok()),
            disks: devices(domain).filter(is_disk).filter_map(DiskDefinition::read).collect(),
            files: OWN_FILES.into_iter().filter_map(own_file).collect(),
            has_own_tpm_path: descendant(domain, &["devices", "tpm", "backend", "source"]).is_some(),
        })
    }
}

impl DiskDefinition {
    fn read(disk: Node<'_, '_>) -> Option<Self> {
        let source = child(disk, "source")?;
        let in_pool =
            || virsh(["vol-path", "--pool", source.attribute("pool")?, "--vol", source.attribute("volume")?]).ok();
        let path = source.attribute("file").or(source.attribute("dev")).map(String::from).or_else(in_pool);
        let is_special = |node: Node<'_, '_>| ["encryption", "dataStore", "slices"].contains(&node.tag_name().name());
        Some(Self {
            target: target_of(disk)?.into(),
            alias: child(disk, "alias").and_then(|alias| alias.attribute("name")).map(String::from),
            path: path.map(PathBuf::from).filter(|path| path.is_absolute()),
            format: child(disk, "driver").and_then(|driver| driver.attribute("type")).unwrap_or("raw").into(),
            is_plain: !disk.descendants().any(is_special),
            is_read_only: child(disk, "readonly").is_some(),
            is_shared: child(disk, "shareable").is_some(),
            is_passed_through: disk.attribute("device") == Some("lun"),
        })
    }
}

pub fn parse(xml: &str) -> io::Result<Document<'_>> {
    Document::parse(xml).map_err(|error| io::Error::other(format!("the guest's definition is not valid XML: {error}")))
}

pub fn child<'a, 'xml>(parent: Node<'a, 'xml>, name: &str) -> Option<Node<'a, 'xml>> {
    parent.children().find(|node| node.has_tag_name(name))
}

pub fn descendant<'a, 'xml>(top: Node<'a, 'xml>, names: &[&str]) -> Option<Node<'a, 'xml>> {
    names.iter().try_fold(top, |parent, name| child(parent, name))
}

pub fn text_of<'a>(parent: Node<'a, '_>, name: &str) -> &'a str {
    child(parent, name).and_then(|node| node.text()).unwrap_or_default()
}

pub fn devices<'a, 'xml>(domain: Node<'a, 'xml>) -> impl Iterator<Item = Node<'a, 'xml>> {
    child(domain, "devices").into_iter().flat_map(|devices| devices.children()).filter(Node::is_element)
}

/// Whether a device is a disk, and not a drive for removable media.
pub fn is_disk(device: &Node<'_, '_>) -> bool {
    device.has_tag_name("disk") && matches!(device.attribute("device"), None | Some("disk" | "lun"))
}

pub fn target_of<'a>(disk: Node<'a, '_>) -> Option<&'a str> {
    child(disk, "target")?.attribute("dev")
}

/// A path as the text of an element or attribute.
pub fn escaped_path(path: &Path) -> String {
    escape(path.to_string_lossy()).replace('\n', "&#10;")
}

/// A document in which elements are replaced. Everything else stays as it was written.
pub struct XmlEditor<'xml> {
    xml: &'xml str,
    replacements: Vec<(Range<usize>, String)>,
}

impl<'xml> XmlEditor<'xml> {
    pub fn new(xml: &'xml str) -> Self {
        Self { xml, replacements: Vec::new() }
    }

    /// Replaces an element. That overrides any replacement inside it.
    pub fn replace(&mut self, element: Node<'_, '_>, text: impl Into<String>) {
        self.replacements.push((element.range(), text.into()));
    }

    pub fn remove(&mut self, element: Node<'_, '_>) {
        self.replace(element, "");
    }

    /// Inserts text after an element.
    pub fn append(&mut self, element: Node<'_, '_>, text: impl Into<String>) {
        self.replacements.push((element.range().end..element.range().end, text.into()));
    }

    /// Makes a disk use an image file. It keeps what the guest sees of the disk, such as its address and serial number.
    pub fn set_image(&mut self, disk: Node<'_, '_>, image: &Path, format: &str) {
        let is_of_source = |node: &Node<'_, '_>| {
            ["driver", "source", "backingStore", "auth", "encryption", "mirror", "transient"]
                .contains(&node.tag_name().name())
        };
        let kept: String =
            disk.children().filter(|node| !is_of_source(node)).map(|node| &self.xml[node.range()]).collect();
        let options = child(disk, "driver").into_iter().flat_map(|driver| driver.attributes());
        let options = options.filter(|option| ["discard", "queues", "iothread", "iommu"].contains(&option.name()));
        let options: String =
            options.map(|option| format!(" {}='{}'", option.name(), escape(option.value()))).collect();
        let source = format!("<driver name='qemu' type='{format}'{options}/><source file='{}'/>", escaped_path(image));
        self.replace(disk, format!("<disk type='file' device='disk'>{source}{kept}</disk>"));
    }

    /// Points the elements of [`OWN_FILES`] to the files of their names in a directory. libvirt creates missing firmware
    /// variables from their template.
    pub fn set_own_files(&mut self, domain: Node<'_, '_>, directory: &Path) {
        for name in OWN_FILES {
            let Some(element) = descendant(domain, &["os", name]) else { continue };
            let options = element.attributes().filter(|option| option.name() != "type");
            let options: String =
                options.map(|option| format!(" {}='{}'", option.name(), escape(option.value()))).collect();
            self.replace(element, format!("<{name}{options}>{}</{name}>", escaped_path(&directory.join(name))));
        }
    }

    pub fn finish(mut self) -> String {
        self.replacements.sort_by_key(|(range, _)| (range.start, !range.is_empty()));
        let mut edited = String::new();
        let mut position = 0;
        for (range, text) in self.replacements {
            if range.start >= position {
                edited += &self.xml[position..range.start];
                edited += &text;
                position = range.end;
            }
        }
        edited + &self.xml[position..]
    }
}

/// A new UUID of version 4.
pub fn random_uuid() -> String {
    let random: &dyn ::env::Rng = &crate::OsRandom;
    let hex = data_encoding::HEXLOWER.encode(&random.array::<16>());
    format!("{}-{}-4{}-8{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..])
}
