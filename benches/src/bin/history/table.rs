//! The results of each program, as a Markdown table or a JSON object.

use std::{collections::BTreeMap, fmt::Display, path::Path, process::Command, time::Instant};

use benches::{error::BenchError, setting};
use serde_json::{Value, json};

/// A row of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Row {
    Rate,
    StrangersRate,
    Latency,
    RequestsAlone,
    RequestsUnderLoad,
    Cpu,
    AgedLedgerBackup,
    AgedMemory,
    AgedCpu,
    AgedIdle,
    KitRequests,
    CopyRequests,
    CopyMemory,
}

impl Row {
    fn name_and_target(self) -> (&'static str, &'static str) {
        match self {
            Self::Rate => ("Backups published, attested and measured each second", "6"),
            Self::StrangersRate => ("The same in a `--strangers` domain", "3"),
            Self::Latency => ("From commit to attestation, 99th percentile", "10 s"),
            Self::RequestsAlone => ("Requests for one small backup, alone", "75"),
            Self::RequestsUnderLoad => ("Requests for one small backup, under load", "55"),
            Self::Cpu => ("The leader's CPU time for one backup", "Half that of 0.3.0"),
            Self::AgedLedgerBackup => ("Ledger backup, old against young", "1.1 times"),
            Self::AgedMemory => ("Memory after a restart, old against young", "1.1 times"),
            Self::AgedCpu => ("The leader's CPU time for one backup, old against young", "1.1 times"),
            Self::AgedIdle => ("Idle leader with an alert target, share of a core", "1%"),
            Self::KitRequests => ("Requests of a kit to restore the first file", "200"),
            Self::CopyRequests => ("Requests of a copy's round with nothing to do", "None"),
            Self::CopyMemory => ("Growth of the leader's peak memory in that round", "Bounded"),
        }
    }
}

/// The results of one program.
#[derive(Debug)]
pub struct Column {
    /// The program's name and version.
    name: String,
    began: Instant,
    cells: BTreeMap<Row, String>,
    /// Details that follow the table.
    notes: Vec<String>,
    has_failed: bool,
}

impl Column {
    /// An empty column. Fails if the program does not run.
    pub fn of(program: &Path) -> Result<Self, BenchError> {
        let output = Command::new(program).arg("--version").output();
        let output = output.map_err(|error| BenchError::about("run", program, &error))?;
        let version = String::from_utf8_lossy(&output.stdout);
        let version = version.split_whitespace().nth(1).unwrap_or("unknown version");
        let name = format!("{version} (`{}`)", program.file_name().unwrap_or_default().display());
        Ok(Self { name, began: Instant::now(), cells: BTreeMap::new(), notes: Vec::new(), has_failed: false })
    }

    /// Prints a line of progress.
    pub fn log(&self, text: impl Display) {
        eprintln!("[{:4.0} s] {}: {text}", self.began.elapsed().as_secs_f64(), self.name);
    }

    /// Sets a cell, and prints it.
    pub fn set(&mut self, row: Row, cell: String) {
        self.log(format_args!("{}: {cell}", row.name_and_target().0));
        self.cells.insert(row, cell);
    }

    /// Adds a note, and prints it.
    pub fn note(&mut self, text: String) {
        self.log(&text);
        self.notes.push(text);
    }

    /// Notes that a part has failed.
    pub fn fail(&mut self, part: &str, BenchError(text): &BenchError) {
        self.note(format!("The part `{part}` FAILED: {text}"));
        self.has_failed = true;
    }
}

/// One column for each program.
pub struct Table(pub Vec<Column>);

impl Table {
    pub fn has_failures(&self) -> bool {
        self.0.iter().any(|column| column.has_failed)
    }
}

impl setting::Report for Table {
    fn text(&self) -> impl Display {
        let names: Vec<&str> = self.0.iter().map(|column| &*column.name).collect();
        let mut lines =
            vec![format!("| | {} | Target |", names.join(" | ")), format!("|---|{}--:|", "--:|".repeat(names.len()))];
        let mut rows: Vec<&Row> = self.0.iter().flat_map(|column| column.cells.keys()).collect();
        rows.sort_unstable();
        rows.dedup();
        for row in rows {
            let (name, target) = row.name_and_target();
            let cells = self.0.iter().map(|column| column.cells.get(row).map_or("Failed", String::as_str));
            lines.push(format!("| {name} | {} | {target} |", cells.collect::<Vec<_>>().join(" | ")));
        }
        for column in self.0.iter().filter(|column| !column.notes.is_empty()) {
            lines.push(format!("\n{}:\n", column.name));
            lines.extend(column.notes.iter().map(|note| format!("- {note}")));
        }
        lines.join("\n")
    }

    fn json(&self) -> impl Display {
        let program = |column: &Column| {
            let rows: Value = column.cells.iter().map(|(row, cell)| (row.name_and_target().0, cell.as_str())).collect();
            json!({ "program": column.name, "rows": rows, "notes": column.notes, "failed": column.has_failed })
        };
        json!({ "programs": self.0.iter().map(program).collect::<Vec<_>>() })
    }
}
