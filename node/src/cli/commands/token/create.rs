//! Making tokens.

use std::{io::Write as _, time::Duration};

use protocol::{time::UnixMillis, token::Token, wire};
use serde_json::json;

use super::{args::TokenCreate, choose, domain::domains, session::OperatorSession};
use crate::{
    error::CliError,
    terminal::{
        human,
        output::{Output, line, new_file},
    },
};

/// A token that is to be made.
pub struct NewToken<'a> {
    /// The domain that its clients join.
    pub domain: &'a str,
    /// How many clients may redeem it.
    pub uses: u32,
    /// How long it is good for.
    pub lasts: Duration,
    /// Tags that its clients get.
    pub tags: &'a [String],
    /// For people.
    pub name: &'a str,
}

impl NewToken<'_> {
    /// Makes it; and says when it ends.
    pub async fn make(&self, session: &OperatorSession) -> Result<(Token, u64), CliError> {
        let domain = session.domain(self.domain).await?;
        let secrets = session.secrets(&domain).await?;
        let now = session.env().clock.now();
        let expires = UnixMillis(now.0.saturating_add(u64::try_from(self.lasts.as_millis()).unwrap_or(u64::MAX)));
        let time = session.operator.call(wire::Status {}).await?.decided;
        if expires <= time {
            return Err(CliError::invalid(format!(
                "the token would have expired before anyone could use it: this machine's clock shows {now}, and for the cluster it is {time}"
            ))
            .hint("`nuthatch cluster status` says what is wrong, and what to do."));
        }
        let new = actors::operator::NewToken {
            name: self.name.into(),
            uses: self.uses,
            expires,
            domain: domain.id,
            tags: self.tags.to_vec(),
        };
        Ok((session.operator.add_token(new, &secrets).await?, expires.0))
    }
}

/// `token create`.
pub async fn create(args: TokenCreate, output: Output) -> Result<(), CliError> {
    // A token that nobody can be given would only lie around.
    let file = args.output.as_deref().map(new_file).transpose()?;
    let made = OperatorSession::with(&args.home, async |session| {
        let names = async { Ok(domains(session).await?.into_iter().map(|domain| domain.name).collect()) };
        let domain = choose::named_or_only(args.domain.as_deref(), names, "domain", "domain create NAME").await?;
        let new =
            NewToken { domain: &domain, uses: args.uses, lasts: args.expires, tags: &args.tags, name: &args.name };
        Ok((new.make(session).await?, domain))
    });
    let ((token, expires), domain) = match (made.await, &args.output) {
        (Err(trouble), Some(path)) => {
            // It was made a moment ago and is empty.
            let _ = std::fs::remove_file(path);
            return Err(trouble);
        }
        (made, _) => made?,
    };
    let text = token.to_text();
    if let (Some(mut file), Some(path)) = (file, &args.output) {
        let written = writeln!(file, "{text}").and_then(|()| file.sync_all());
        written.map_err(|error| CliError::file("write", path, &error))?;
    }
    let mut object = json!({
        "id": token.id().to_string(),
        "name": args.name,
        "domain": domain,
        "uses": args.uses,
        "expires_ms": expires,
        "output": args.output,
    });
    if args.output.is_none() {
        object["token"] = text.clone().into();
    }
    output.object(object);
    if !output.is_json() {
        if args.output.is_none() {
            line(&text);
        }
        let uses = if args.uses == 1 { "once".into() } else { format!("{} times", human::count(args.uses.into())) };
        let until = human::time(UnixMillis(expires));
        output.note(&format!("Good {uses}, until {until}. On the machine that is to join: nuthatch enroll"));
    }
    Ok(())
}
