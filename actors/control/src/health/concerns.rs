//! What an orchestrator finds wrong by itself, in words.

use protocol::decided::{Concern, Severity};

fn concern(kind: &str, severity: Severity, text: String, advice: String) -> Concern {
    Concern { kind: kind.into(), severity, text, advice }
}

/// Something about the cluster, of which `cluster status` knows more.
pub fn of_cluster(kind: &str, severity: Severity, text: &str) -> Concern {
    concern(kind, severity, text.into(), "`nuthatch cluster status` says what to do.".into())
}

/// The ledger says of a client's backups what the storage or the clocks do not bear out.
pub fn unfounded() -> Concern {
    let text =
        "Its newest snapshot in the ledger is not in the storage as the machine has signed it, or is dated ahead.";
    let advice = "Try `nuthatch verify` on the machine. If the storage has lost nothing, an orchestrator lies.";
    concern("unfounded", Severity::Critical, text.into(), advice.into())
}

/// The leader of this name, if it is in the roster still, has handed over a ledger with these contradictions.
pub fn forged(by: Option<&str>, contradictions: &[String]) -> Concern {
    let (by, first) = (by.unwrap_or("A former orchestrator"), contradictions.first().map_or("", String::as_str));
    let more = match contradictions.len().saturating_sub(1) {
        0 => String::new(),
        more => format!(", and {more} more"),
    };
    let text = format!("{by} has handed it a ledger that contradicts what was decided: {first}{more}.");
    let advice = "Take that one for taken over, and believe no list of clients: see THREATS.md.";
    concern("unfounded", Severity::Critical, text, advice.into())
}

/// Alerts do not arrive at the target of this name. Why they do not may tell where it is, which is for admins.
pub fn unreached(target: &str) -> Concern {
    let text = format!("Its alerts do not arrive at {target:?}, and are sent again.");
    concern("unreached", Severity::Warning, text, "`nuthatch alert test NAME` or its log says why.".into())
}
