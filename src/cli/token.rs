//! `starling token`.

use anyhow::bail;
use clap::{Args, Subcommand};
use http::StatusCode;

use super::client::{MAYBE_DONE, NodeArgs, problem, read, send_write};
use super::exit::Outcome;
use super::output;
use super::table::{Align, Table};
use crate::output::tell;
use starling_api::tokens::{MadeToken, TokenRequest, TokenView, TokensView};
use starling_types::{BucketPattern, CallerName, Right, Rights};

/// What the name of a node's own token begins with.
const OF_NODE: &str = "admin-token of ";

/// What to do with tokens.
#[derive(Debug, Subcommand)]
pub(super) enum TokenCommand {
    /// Make a token: it alone goes to stdout
    Create(CreateArgs),
    /// Show the tokens there are, without their secrets
    List(ListArgs),
    /// Revoke a token: every node that is up refuses it at once
    Revoke(RevokeArgs),
}

/// Makes a token. Only it goes to stdout, so that `starling token create ... > file` works. It takes a token with admin to
/// make one: the first is in the file admin-token in each node's data directory.
#[derive(Args, Debug)]
pub(super) struct CreateArgs {
    /// What to call it. To renew a token, use its name again
    name: CallerName,
    /// What its holder may do: read, write, admin (everything)
    #[arg(long, value_name = "RIGHT,...", value_delimiter = ',', default_value = "read")]
    rights: Vec<Right>,
    /// In which buckets: names, beginnings of names (logs-*), or * for all
    #[arg(long, value_name = "BUCKET,...", value_delimiter = ',')]
    buckets: Vec<BucketPattern>,
    /// Expiry: a duration such as 90d, or a date such as 2027-01-31T12:00:00Z
    #[arg(long, value_name = "TIME")]
    expires: Option<String>,
    /// The name in a client's certificate that may stand for it
    #[arg(long, value_name = "NAME")]
    certificate: Option<CallerName>,
    /// Write the node's answer as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args, Debug)]
pub(super) struct ListArgs {
    /// Write the node's answer as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args, Debug)]
pub(super) struct RevokeArgs {
    /// Its id, or its name if no other token has that
    token: String,
    #[command(flatten)]
    node: NodeArgs,
}

pub(super) async fn run(command: TokenCommand) -> anyhow::Result<Outcome> {
    match command {
        TokenCommand::Create(args) => create(args).await?,
        TokenCommand::List(args) => {
            let answer = args.node.client()?.get_json("/v1/tokens").await?;
            output::show(&answer, args.json, |view: &TokensView| render(&view.tokens))?;
        }
        TokenCommand::Revoke(args) => revoke(&args).await?,
    }
    Ok(Outcome::Done)
}

async fn create(args: CreateArgs) -> anyhow::Result<()> {
    let CreateArgs { name, rights, buckets, expires, certificate, json, node } = args;
    let rights = Rights::try_from(rights.into_iter().collect::<std::collections::BTreeSet<_>>())?;
    let buckets = (!buckets.is_empty()).then_some(buckets);
    let request = TokenRequest { name, rights, buckets, expires, certificate };
    let answer = node.client()?.post_json("/v1/tokens", &request).await?;
    if json {
        return Ok(output::write_json(&answer)?);
    }
    let MadeToken { token, secret } = read(&answer)?;
    output::write_line(&secret)?;
    let until = token.expires.map_or_else(|| "without end".into(), |at| format!("until {at}"));
    tell!(
        "token {} ({}): {} in {}, {until}. It is shown this once",
        token.name,
        token.id,
        token.rights.join(", "),
        token.buckets.join(", ")
    );
    Ok(())
}

async fn revoke(RevokeArgs { token, node }: &RevokeArgs) -> anyhow::Result<()> {
    let client = node.client()?;
    let TokensView { tokens } = client.get("/v1/tokens").await?;
    let named: Vec<&TokenView> =
        tokens.iter().filter(|it| it.id == *token || it.name == *token).collect();
    let revoked = match named[..] {
        [only] => only,
        [] => bail!("there is no token {token:?}; `starling token list` shows those there are"),
        _ => {
            let both: Vec<TokenView> = named.into_iter().cloned().collect();
            tell!("{}", render(&both).trim_end());
            bail!("two tokens are called {token:?}; name the one to revoke by its id");
        }
    };
    let path = format!("/v1/tokens/{}", revoked.id);
    let (answer, is_in_doubt) = send_write(client.request("DELETE", &path), MAYBE_DONE).await?;
    // An earlier try has revoked it, though not all nodes had confirmed that by then.
    let is_gone = is_in_doubt && answer.status == StatusCode::NOT_FOUND;
    if !answer.status.is_success() && !is_gone {
        return Err(problem(&answer));
    }
    tell!("{} ({}) is revoked: every node that is up refuses it", revoked.name, revoked.id);
    if let Some(node) = revoked.name.strip_prefix(OF_NODE) {
        tell!("{node} writes a new one into its file admin-token");
    } else if is_last_admin(revoked, &tokens) {
        tell!("no token with admin is left but those in the files admin-token of the nodes");
    }
    Ok(())
}

/// Whether people have no other token with which they could make one.
fn is_last_admin(revoked: &TokenView, all: &[TokenView]) -> bool {
    let rules = |token: &TokenView| token.rights.iter().any(|right| right == Right::Admin.name());
    let mut others = all.iter().filter(|it| it.id != revoked.id && !it.name.starts_with(OF_NODE));
    rules(revoked) && !others.any(rules)
}

fn render(tokens: &[TokenView]) -> String {
    let mut table = Table::new([
        ("ID", Align::Left),
        ("NAME", Align::Left),
        ("RIGHTS", Align::Left),
        ("BUCKETS", Align::Left),
        ("EXPIRES", Align::Left),
        ("CERTIFICATE", Align::Left),
    ]);
    for token in tokens {
        table.push([
            token.id.as_str().into(),
            token.name.as_str().into(),
            token.rights.join(",").into(),
            token.buckets.join(",").into(),
            token.expires.clone().unwrap_or_else(|| "never".into()).into(),
            token.certificate.clone().unwrap_or_else(|| "-".into()).into(),
        ]);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(id: &str, name: &str, rights: &[&str]) -> TokenView {
        TokenView {
            id: id.into(),
            name: name.into(),
            rights: rights.iter().map(ToString::to_string).collect(),
            buckets: vec!["*".into()],
            expires: None,
            certificate: None,
            created: None,
        }
    }

    #[test]
    fn the_last_token_of_people_with_admin_is_told_from_the_others() {
        let own = token("1", "admin-token of node-1", &["read", "write", "admin"]);
        let (ada, ci) = (token("2", "ada", &["admin"]), token("3", "ci", &["read"]));
        let all = [own.clone(), ada.clone(), ci.clone()];
        assert!(is_last_admin(&ada, &all) && !is_last_admin(&ci, &all));
        let all = [own, ada.clone(), ci, token("4", "bob", &["admin"])];
        assert!(!is_last_admin(&ada, &all));
        let text = render(&all);
        assert!(text.contains("ada") && text.contains("never"), "{text}");
    }
}
