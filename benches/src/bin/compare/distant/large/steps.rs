//! The measurements of the large machine's steps, and the tables that are derived from them.

use benches::{
    process::mib,
    relay::{Counts, Traffic},
    target::Target,
};

use crate::{distant::row::megabytes, measure::Standing};

/// A month has 30 days.
const WEEKLY: f64 = 30.0 / 7.0;
/// Ten times the size may cost this many times as much.
const GROWTH_MAX: f64 = 11.0;
/// The same for peak memory.
const MEMORY_GROWTH_MAX: f64 = 4.0;
/// The later half of the backups may cost this many times as much as the earlier half.
const AGEING_MAX: f64 = 1.25;
/// A daily backup of the tree takes under 400 requests.
const DAILY_REQUESTS_MAX: f64 = 399.0;

/// One kind of step.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Kind {
    name: &'static str,
    /// How often a machine with the default schedules has it in a month.
    monthly: f64,
}

pub const FIRST_BACKUP: Kind = Kind { name: "first backup", monthly: 0.0 };
pub const FIRST_ROUND: Kind = Kind { name: "first round", monthly: 0.0 };
pub const DAILY_JOBS: Kind = Kind { name: "daily jobs", monthly: 30.0 };
pub const TREE_BACKUP: Kind = Kind { name: "backup", monthly: 30.0 - WEEKLY };
pub const IMAGE_BACKUP: Kind = Kind { name: "backup with image", monthly: WEEKLY };
pub const ROUND: Kind = Kind { name: "round", monthly: 30.0 };
pub const MACHINE_CHECK: Kind = Kind { name: "machine's check", monthly: 1.0 };
pub const WEEKLY_PRUNE: Kind = Kind { name: "prune of 7", monthly: WEEKLY };
pub const MARK: Kind = Kind { name: "integrity check", monthly: WEEKLY };
pub const SWEEP: Kind = Kind { name: "round and sweep", monthly: WEEKLY };
pub const DEEP_PRUNE: Kind = Kind { name: "prune to 3", monthly: 0.0 };
pub const FULL_READ: Kind = Kind { name: "read of the storage", monthly: 0.0 };
pub const RECOVER: Kind = Kind { name: "recover", monthly: 0.0 };

pub struct Step {
    pub kind: Kind,
    pub seconds: f64,
    /// The usage of the commands, or of the agent.
    pub client: Standing,
    pub leader: Standing,
    pub primary: Counts,
    pub copy: Counts,
}

/// A figure of a step.
struct Column {
    name: &'static str,
    decimals: usize,
    figure: fn(&Step) -> f64,
}

const COLUMNS: [Column; 11] = [
    Column { name: "seconds", decimals: 1, figure: |step| step.seconds },
    Column { name: "CPU s", decimals: 2, figure: |step| step.client.cpu_seconds },
    Column { name: "peak MiB", decimals: 0, figure: |step| mib(step.client.peak_bytes) },
    Column { name: "requests", decimals: 0, figure: |step| step.of_client(requests) },
    Column { name: "MB down", decimals: 1, figure: |step| step.of_client(downloads) },
    Column { name: "MB up", decimals: 1, figure: |step| step.of_client(uploads) },
    Column { name: "| CPU s", decimals: 2, figure: |step| step.leader.cpu_seconds },
    Column { name: "peak MiB", decimals: 0, figure: |step| mib(step.leader.peak_bytes) },
    Column { name: "requests", decimals: 0, figure: |step| step.of_leader(requests) },
    Column { name: "MB down", decimals: 1, figure: |step| step.of_leader(downloads) },
    Column { name: "MB up", decimals: 1, figure: |step| step.of_leader(uploads) },
];

/// The costs that are held to targets, each for the client and the leader together.
const COSTS: [Column; 3] = [
    Column { name: "CPU time", decimals: 2, figure: |step| step.client.cpu_seconds + step.leader.cpu_seconds },
    Column { name: "requests", decimals: 0, figure: |step| step.of_client(requests) + step.of_leader(requests) },
    Column { name: "bytes", decimals: 1, figure: |step| step.of_client(transfers) + step.of_leader(transfers) },
];

fn requests(traffic: &Traffic) -> f64 {
    traffic.requests.total() as f64
}

fn downloads(traffic: &Traffic) -> f64 {
    megabytes(traffic.downloaded)
}

fn uploads(traffic: &Traffic) -> f64 {
    megabytes(traffic.uploaded)
}

fn transfers(traffic: &Traffic) -> f64 {
    downloads(traffic) + uploads(traffic)
}

impl Step {
    /// Prints its figures, and below them the leader's and the client's requests to the primary by kind.
    pub fn print(&self) {
        print_line(self.kind.name, |column| format!("{:.*}", column.decimals, (column.figure)(self)));
        let [client, leader] = [&self.primary.client, &self.primary.leader].map(|party| party.requests.breakdown(1));
        println!("    {client} | {leader}");
    }

    fn of_client(&self, figure: fn(&Traffic) -> f64) -> f64 {
        figure(&self.primary.client) + figure(&self.copy.client)
    }

    fn of_leader(&self, figure: fn(&Traffic) -> f64) -> f64 {
        figure(&self.primary.leader) + figure(&self.copy.leader)
    }
}

pub fn print_heading() {
    println!("{:32}{:>60}", "", "command | orchestrator");
    print_line("", |column| column.name.to_owned());
}

fn print_line(name: &str, cell: impl Fn(&Column) -> String) {
    let cells: Vec<String> = COLUMNS.iter().map(|column| format!("{:>8}", cell(column))).collect();
    println!("{name:24}{}", cells.join(" "));
}

/// The kinds of these steps, in the order in which they first ran.
fn kinds(steps: &[Step]) -> Vec<Kind> {
    let mut kinds = Vec::new();
    for step in steps {
        if !kinds.contains(&step.kind) {
            kinds.push(step.kind);
        }
    }
    kinds
}

/// The mean of a figure over the steps of one kind.
fn mean(steps: &[Step], kind: Kind, figure: impl Fn(&Step) -> f64) -> f64 {
    let values: Vec<f64> = steps.iter().filter(|step| step.kind == kind).map(figure).collect();
    values.iter().sum::<f64>() / values.len() as f64
}

/// Prints the means of each kind of step at both sizes, and their ratios.
pub fn print_growth(tenth: &[Step], full: &[Step]) {
    print_heading();
    for kind in kinds(full) {
        for (name, steps) in [(kind.name, full), ("  a tenth", tenth)] {
            print_line(name, |column| format!("{:.*}", column.decimals, mean(steps, kind, column.figure)));
        }
        print_line("  ratio", |column| {
            let ratio = mean(full, kind, column.figure) / mean(tenth, kind, column.figure);
            if ratio.is_finite() { format!("{ratio:.1}") } else { "-".to_owned() }
        });
    }
}

/// Prints the requests and downloads that a provider would bill in a month, for the primary and for the copy.
pub fn print_month(steps: &[Step]) {
    let figures: [fn(&Traffic) -> f64; 3] = [
        |traffic| traffic.requests.uploads_and_listings() as f64,
        |traffic| (traffic.requests.total() - traffic.requests.uploads_and_listings()) as f64,
        downloads,
    ];
    let heading = "PUT, LIST     other   MB down";
    println!("{:24}times {heading} | in the copy: {heading}", "A month");
    for kind in kinds(steps).into_iter().filter(|kind| kind.monthly > 0.0) {
        let cells = |location: fn(&Step) -> &Counts| {
            let cells = figures.map(|figure| {
                let once = mean(steps, kind, |step| figure(&location(step).client) + figure(&location(step).leader));
                format!("{:10.0}", once * kind.monthly)
            });
            cells.concat()
        };
        let primary = cells(|step| &step.primary);
        let copy = cells(|step| &step.copy);
        println!("{:24}{:5.1}{primary} |{:13}{copy}", kind.name, kind.monthly, "");
    }
}

/// Holds the worst daily backup of the tree to a number of requests, for the client and the leader together.
pub fn daily_requests(steps: &[Step]) -> Target {
    let daily = steps.iter().filter(|step| step.kind == TREE_BACKUP);
    let worst = daily.map(|step| step.of_client(requests) + step.of_leader(requests)).reduce(f64::max);
    Target::new("worst daily backup: requests", worst.unwrap_or(f64::NAN), DAILY_REQUESTS_MAX)
}

/// Holds each step to growth in proportion to the size, and a backup to the same cost at any age.
pub fn targets(tenth: &[Step], full: &[Step]) -> Vec<Target> {
    let mut targets = Vec::new();
    for kind in kinds(full) {
        let mut hold = |name: &str, figure: fn(&Step) -> f64, limit: f64| {
            let ratio = mean(full, kind, figure) / mean(tenth, kind, figure);
            targets.push(Target::new(format!("10 times the size, {}: {name}", kind.name), ratio, limit));
        };
        for cost in &COSTS {
            hold(cost.name, cost.figure, GROWTH_MAX);
        }
        hold("memory", |step| mib(step.client.peak_bytes.max(step.leader.peak_bytes)), MEMORY_GROWTH_MAX);
    }

    let (earlier, later) = full.split_at(full.len() / 2);
    for cost in &COSTS {
        let ratio = mean(later, TREE_BACKUP, cost.figure) / mean(earlier, TREE_BACKUP, cost.figure);
        targets.push(Target::new(format!("later / earlier backups: {}", cost.name), ratio, AGEING_MAX));
    }
    targets.push(daily_requests(full));
    targets
}
