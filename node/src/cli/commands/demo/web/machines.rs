//! The machines of the demo fleet, and the changes to their files before each backup.

use self::DemoFileChange::{Delete, Fill, Write};

/// One machine of the fleet.
pub struct DemoMachine {
    /// The client's name.
    pub name: &'static str,
    /// The tag that selects its schedule.
    pub tag: &'static str,
    /// The invented days that its charts show; see [`node_web::SampleHistory`].
    pub month: &'static str,
    /// The changes to its files. Each list is followed by one backup.
    pub history: &'static [&'static [DemoFileChange]],
}

/// A change to one file, whose path is relative to the machine's source directory.
pub enum DemoFileChange {
    /// Writes the file.
    Write(&'static str, &'static [u8]),
    /// Writes a file with this many bytes that do not compress. Files of the same name are alike, so machines
    /// share them through deduplication.
    Fill(&'static str, usize),
    /// Deletes the file.
    Delete(&'static str),
}

/// The machine whose snapshots the Restore pages show.
pub const BROWSED_MACHINE: &str = "ada-laptop";
/// The machine that runs no agent, and so misses its deadline.
pub const LATE_MACHINE: &str = "grace-laptop";

const NOON: &[u8] = include_bytes!("noon.png");
const DUSK: &[u8] = include_bytes!("dusk.png");

/// The fleet.
pub const MACHINES: [DemoMachine; 5] = [
    DemoMachine {
        name: BROWSED_MACHINE,
        month: "x..xxxxx..xx.xx..xxxxx..xxxxx",
        tag: "laptop",
        history: &[
            &[
                Write("Documents/budget.csv", b"item,amount\nrent,1200\ngroceries,420\ntravel,150\n"),
                Write(
                    "Documents/Letters/landlord.txt",
                    b"Dear Ms Okafor,\n\nThe heating works again. Thank you!\n\nAda\n",
                ),
                Write("Documents/trip.md", b"# Hiking trip\n\n- Book the hut\n- Buy a map\n"),
                Write(
                    "Documents/recipe.txt",
                    b"Lentil soup\n\n250 g red lentils, 1 onion, 2 carrots, 1 l stock.\nSimmer for 25 minutes.\n",
                ),
                Write("Pictures/valley.png", NOON),
                Write("Projects/engine/README.md", b"# Engine\n\nComputes Bernoulli numbers.\n"),
                Fill("Downloads/handbook.bin", 1_800_000),
            ],
            &[
                Write("Documents/budget.csv", b"item,amount\nrent,1200\ngroceries,455\ntravel,150\nhiking boots,135\n"),
                Write(
                    "Documents/trip.md",
                    b"# Hiking trip\n\n- The hut is booked for 12 June\n- Buy a map\n- Ask Grace\n",
                ),
                Write("Pictures/valley.png", DUSK),
            ],
            &[
                Write("Documents/budget.csv", b"item,amount\nrent,1250\ngroceries,455\ntravel,310\nhiking boots,135\n"),
                Delete("Documents/recipe.txt"),
            ],
        ],
    },
    DemoMachine {
        name: LATE_MACHINE,
        month: "x..xxxxx..xxxxx..xxx.xx......",
        tag: "laptop",
        history: &[&[
            Write("Documents/compiler-notes.txt", b"Next: a linker for the subroutine library.\n"),
            Fill("Downloads/handbook.bin", 1_800_000),
        ]],
    },
    DemoMachine {
        name: "web-01",
        month: "xxxxxxxxxxxxxxxxxxxxxxxxxxxxx",
        tag: "server",
        history: &[
            &[Write("etc/nginx.conf", b"worker_processes 2;\n"), Fill("srv/www/assets.bin", 2_400_000)],
            &[Write("etc/nginx.conf", b"worker_processes 4;\n")],
        ],
    },
    DemoMachine {
        name: "web-02",
        month: "xxxxxxxxxxxx",
        tag: "server",
        history: &[&[Write("etc/nginx.conf", b"worker_processes 4;\n"), Fill("srv/www/assets.bin", 2_400_000)]],
    },
    DemoMachine {
        name: "db-01",
        month: "xxxxxxxxxxxxxxxx!xxxxxxxxxxxx",
        tag: "server",
        history: &[&[Fill("dumps/shop.dump", 3_100_000)], &[Fill("dumps/shop.dump", 3_300_000)]],
    },
];
