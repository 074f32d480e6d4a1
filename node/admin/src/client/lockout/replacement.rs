//! The way in which a clean machine gets the files of one that is locked out.

use control::network::addresses;
use node_session::{advice::AdvisedCommand, command, session::OperatorSession};
use protocol::wire::ClientStatus;

/// The keys with which a replacement takes over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplacementRoute {
    /// A new recovery token, and the fifteen words of the recovery key.
    RecoveryKey,
    /// A new recovery token, and the machine's keys from escrow.
    Escrow,
    /// One of those two, for a caller that may not see a recovery token.
    TokenFromTerminal,
    /// The machine's own kit.
    Kit,
    /// None, because the client is revoked permanently. Its snapshots can still be read.
    ReadOnly,
}

/// Whether the kit may still be on the machine's disk.
pub(super) fn is_kit_exposed(client: &ClientStatus) -> bool {
    !client.custody.is_some_and(|custody| custody.kit_kept)
}

/// The warning for a machine that may have the only keys to its backups.
pub fn unsaved_kit_warning(client: &ClientStatus) -> Option<String> {
    (ReplacementRoute::of(client) == ReplacementRoute::Kit && is_kit_exposed(client)).then(|| {
        format!(
            "No recovery kit of this machine is known to be saved, and nothing else can decrypt its backups. While the \
             machine still exists, run {} on it, and keep the kit elsewhere. Do not erase the machine before that.",
            command!("nuthatch key export").as_written()
        )
    })
}

impl ReplacementRoute {
    /// The route for an admin who may create recovery tokens.
    pub fn of(client: &ClientStatus) -> Self {
        let has_escrow = client.custody.is_some_and(|custody| custody.escrow.is_some());
        if client.is_permanently_revoked() {
            Self::ReadOnly
        } else if !has_escrow {
            Self::Kit
        } else if client.health.as_ref().is_some_and(|health| health.has_recovery_key) {
            Self::RecoveryKey
        } else {
            Self::Escrow
        }
    }

    /// Whether the lockout creates a recovery token.
    pub fn creates_token(self) -> bool {
        matches!(self, Self::RecoveryKey | Self::Escrow)
    }

    /// Whether a replacement can take over with a recovery token, so that the kit need not keep working.
    pub(super) fn needs_token(self) -> bool {
        self.creates_token() || self == Self::TokenFromTerminal
    }

    pub(super) fn preview_step(self) -> &'static str {
        match self {
            Self::RecoveryKey | Self::Escrow => "show the line with which a clean machine takes over",
            Self::TokenFromTerminal | Self::Kit => "show the command with which a clean machine takes over",
            Self::ReadOnly => "show the commands with which a clean machine reads the snapshots",
        }
    }

    /// The sentences that lead to the good state on a clean machine.
    pub(super) fn instructions(self, session: &OperatorSession, client: &ClientStatus) -> Vec<String> {
        let id = client.enrollment.client.short();
        let at_moment = |command: AdvisedCommand| command.words("--at last-good").as_written();
        let by_token = at_moment(command!("nuthatch recover --token-file FILE --to FOLDER"));

        let first_step = match self {
            Self::RecoveryKey => {
                let guided = at_moment(command!("nuthatch recover"));
                format!(
                    "On a clean machine, run {guided} as root or administrator, and paste this line. It works once, \
                     within a day."
                )
            }
            Self::Escrow => format!(
                "Save this line as a file on a clean machine, within a day. Get the keys from escrow, beginning with {}, \
                 and run {} there.",
                command!("nuthatch escrow request {} --output REQUEST", id),
                by_token.words("--kit-file KEYS")
            ),
            Self::TokenFromTerminal => format!(
                "Create a recovery token in a terminal, with {}. On a clean machine, run {by_token}.",
                command!("nuthatch token create --recover {} --output FILE", id)
            ),
            Self::Kit => {
                let mut recover = at_moment(recover_by_kit(session));
                if is_kit_exposed(client) {
                    recover = recover.words("--new-kit");
                }
                format!("On a clean machine, run {recover} as root or administrator, and type the words of the kit.")
            }
            Self::ReadOnly => format!(
                "It is revoked permanently, so no machine can take over. Run {}, and on a clean machine {}.",
                command!("nuthatch token create --recover {} --read-only --output FILE", id),
                at_moment(command!("nuthatch restore latest:/ FOLDER --kit-file - --token-file FILE"))
            ),
        };

        let mut sentences = vec![first_step];
        sentences.extend(unsaved_kit_warning(client));
        if is_kit_exposed(client) && self == Self::Kit {
            sentences.push(format!(
                "Recover soon: the kit is still on the old disk, and lets the attacker read the backups or take over \
                 first. If you cannot, revoke the machine permanently with {}.",
                command!("nuthatch client revoke {}", id)
            ));
        }
        sentences
    }
}

fn recover_by_kit(session: &OperatorSession) -> AdvisedCommand {
    let mut recover = command!("nuthatch recover");
    let address_lists = session.operator.trust().addresses;
    for address in address_lists.iter().flat_map(|list| addresses::split_list(list)) {
        recover = recover.words("--orchestrator").arg(address);
    }
    recover.words("--to FOLDER")
}
