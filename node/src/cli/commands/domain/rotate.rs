//! A domain's next secrets.

use serde_json::json;

use crate::{
    cli::{
        args::{DomainNamed, DomainRotate},
        choose,
        orchestrators::again,
        session::OperatorSession,
        tokens,
    },
    error::CliError,
    terminal::{human, output::Output, text},
};

/// `domain rotate`.
pub async fn rotate(args: DomainRotate, output: Output) -> Result<(), CliError> {
    let session = OperatorSession::open(&args.named.home.path()?).await?;
    let done = Box::pin(rotate_in(&session, &args, output)).await;
    session.close(done).await
}

async fn rotate_in(session: &OperatorSession, args: &DomainRotate, output: Output) -> Result<(), CliError> {
    let _guard = session.home.lock()?;
    let (domain, now) = (session.domain(&args.named.name).await?, session.env().clock.now());
    let (name, members) = (text::safe(&domain.name), session.members(&domain).await?);
    let (older, members) = (members.iter().filter(|member| member.custody().is_none()).count(), members.len() as u64);
    let mut open = session.operator.tokens().await?;
    open.retain(|token| token.domain == domain.id && tokens::left(token, now) > 0);
    let mut would = vec![
        format!(
            "give {name} new secrets, and send them to its {}: who was revoked gets none",
            human::counted(members, "member")
        ),
        "keep all that is stored readable; a file that changes is stored anew once, all of it".into(),
    ];
    would.extend((older > 0).then(|| {
        format!(
            "stop the backups of {} whose program may be too old for that, until it is updated",
            human::counted(older as u64, "member")
        )
    }));
    would
        .extend(open.iter().map(|token| format!("end the token {}, which has the old secrets", tokens::called(token))));
    let ended: Vec<String> = open.iter().map(|token| token.token.to_string()).collect();
    let mut object =
        json!({ "name": domain.name, "generation": domain.generation, "members": members, "tokens_ended": ended });
    if !choose::decided(output, args.yes, &would, object.clone()) {
        return Ok(());
    }
    session.secrets(&domain).await?;
    // The tokens first: whoever joins until then is among those who get the new secrets.
    for token in &open {
        session.operator.revoke_token(token.token, "its domain has new secrets").await?;
    }
    let delivered = session.operator.rotate(&domain.id).await.map_err(again)?;
    (object["acted"], object["generation"]) = (true.into(), delivered.generation.into());
    (object["members"], object["left_out"]) = (delivered.members.into(), json!(delivered.left_out));
    output.result(object, || {
        let members = human::counted(delivered.members as u64, "member");
        format!("{name} has new secrets. They wait for {members}, however long they are away.")
    });
    if !delivered.left_out.is_empty() {
        output.note(&format!("Left out: {}.", text::safe(&delivered.left_out.join(", "))));
    }
    Ok(())
}

/// `domain deliver`.
pub async fn deliver(args: DomainNamed, output: Output) -> Result<(), CliError> {
    let session = OperatorSession::open(&args.home.path()?).await?;
    let done = async {
        let _guard = session.home.lock()?;
        let domain = session.domain(&args.name).await?;
        session.secrets(&domain).await?;
        session.operator.deliver(&domain.id).await.map_err(again)
    };
    let done = Box::pin(done).await;
    let delivered = session.close(done).await?;
    output.result(
        json!({ "name": args.name, "generation": delivered.generation, "members": delivered.members }),
        || match delivered.members {
            0 => format!("All members have generation {}.", delivered.generation),
            count => {
                format!("Generation {} waits for {}.", delivered.generation, human::counted(count as u64, "member"))
            }
        },
    );
    Ok(())
}
