//! `starling token`.

use anyhow::{bail, ensure};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use http::StatusCode;

use super::exit::Outcome;
use super::output;
use super::table::{Align, Cell, Table};
use crate::client::NodeArgs;
use crate::output::tell;
use starling_admin::client::{
    Client, MAYBE_DONE, json as json_of, problem, read, send, send_write,
};
use starling_admin::errors::WrongUsage;
use starling_admin::limits::{self, LimitArg};
use starling_api::tokens::{MadeToken, TokenPatch, TokenRequest, TokenView, TokensView};
use starling_types::{BucketPattern, CallerName, Right, Rights};

/// The name prefix of a node's own token.
const OF_NODE: &str = "admin-token of ";

/// The subcommands of `starling token`.
#[derive(Debug, Subcommand)]
pub(super) enum TokenCommand {
    /// Create a token, and print only its secret to stdout
    Create(CreateArgs),
    /// List the tokens, without their secrets
    List(ListArgs),
    /// Change the limits of a token, and of all others with its name
    Set(TokenSetArgs),
    /// Revoke a token: every node that is up refuses it at once
    Revoke(RevokeArgs),
}

/// Creates a token. Only its secret goes to stdout, so `starling token create ... > file` works. This needs a token
/// with admin: the first is in the file admin-token in each node's data directory.
#[derive(Args, Debug)]
pub(super) struct CreateArgs {
    /// The token's name. To renew a token, use its name again. The renewal keeps the limits, the prefix and the isolation
    name: CallerName,
    /// The token's rights: read, write, replicate (for another site), admin (everything) [default: read, unless it
    /// renews a token without that right]
    #[arg(long, value_name = "RIGHT,...", value_delimiter = ',')]
    rights: Vec<Right>,
    /// The buckets in which the rights apply: names, prefixes (logs-*), or * for all
    #[arg(long, value_name = "BUCKET,...", value_delimiter = ',')]
    buckets: Vec<BucketPattern>,
    /// Expiry: a duration such as 90d, or a date such as 2027-01-31T12:00:00Z
    #[arg(long, value_name = "TIME")]
    expires: Option<String>,
    /// The name in a client certificate that can be used instead of the token
    #[arg(long, value_name = "NAME")]
    certificate: Option<CallerName>,
    /// Allow only keys that begin with this text, which ends with a separator such as / or :. Implies --isolated
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    prefix: Option<String>,
    /// Hide the names and figures of other buckets, and the status of the cluster
    #[arg(long)]
    isolated: bool,
    /// Set a limit on each node, or remove it with NAME=none; repeat for several: requests_per_second, bytes_per_second
    /// (such as 10MiB) and requests_at_once. Tokens of one name share their limits
    #[arg(long, value_name = "NAME=VALUE", value_parser = limits::parse_for_token)]
    limit: Vec<LimitArg>,
    /// Write the node's response as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args, Debug)]
pub(super) struct ListArgs {
    /// Write the node's response as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args, Debug)]
pub(super) struct TokenSetArgs {
    /// The token's id or name
    token: String,
    /// Set a limit on each node, or remove it with NAME=none; repeat for several: requests_per_second, bytes_per_second
    /// (such as 10MiB) and requests_at_once. Tokens of one name share their limits
    #[arg(long, value_name = "NAME=VALUE", value_parser = limits::parse_for_token, required = true)]
    limit: Vec<LimitArg>,
    /// Write the node's response as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args, Debug)]
pub(super) struct RevokeArgs {
    /// The token's id, or its name if that is unique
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
        TokenCommand::Set(args) => set(&args).await?,
        TokenCommand::Revoke(args) => revoke(&args).await?,
    }
    Ok(Outcome::Done)
}

async fn create(args: CreateArgs) -> anyhow::Result<()> {
    let CreateArgs {
        name,
        rights,
        buckets,
        expires,
        certificate,
        prefix,
        isolated,
        limit,
        json,
        node,
    } = args;
    let client = node.client()?;
    let rights =
        if rights.is_empty() { vec![default_right(&client, &name).await?] } else { rights };
    let rights = Rights::try_from(rights.into_iter().collect::<std::collections::BTreeSet<_>>())?;
    let buckets = (!buckets.is_empty()).then_some(buckets);
    let limits = limits::patch(&limit);
    let request =
        TokenRequest { name, rights, buckets, expires, certificate, limits, prefix, isolated };
    let answer = client.post_json("/v1/tokens", &request).await?;
    if json {
        return Ok(output::write_json(&answer)?);
    }
    let MadeToken { token, secret } = read(&answer)?;
    output::write_line(&secret)?;
    let until = token.expires.map_or_else(|| "without expiry".into(), |at| format!("until {at}"));
    let mut bounds = String::new();
    bounds.extend(token.prefix.map(|prefix| format!(", for keys that begin with {prefix:?}")));
    bounds.extend(token.isolated.then_some(", isolated"));
    bounds.extend(limits::describe(&token.limits).map(|all| format!(", with {all}")));
    tell!(
        "token {} ({}): {} in {}{bounds}, {until}. It is shown this once",
        token.name,
        token.id,
        token.rights.join(", "),
        token.buckets.join(", ")
    );
    Ok(())
}

/// Returns `read`, unless that would give a renewal a right that the renewed token lacks.
async fn default_right(client: &Client, name: &CallerName) -> anyhow::Result<Right> {
    let TokensView { tokens } = client.get("/v1/tokens").await?;
    let allows_reads = |right: &String| right == Right::Read.name() || right == Right::Admin.name();
    for token in tokens.iter().filter(|token| token.name == name.as_str()) {
        if !token.rights.iter().any(allows_reads) {
            let rights = token.rights.join(",");
            bail!(WrongUsage(format!(
                "the token {name} can't read, but its renewal would by default; add --rights {rights}"
            )));
        }
    }
    Ok(Right::Read)
}

/// The tokens with this id or name: at least one.
fn find<'a>(tokens: &'a [TokenView], token: &str) -> anyhow::Result<Vec<&'a TokenView>> {
    let named: Vec<_> = tokens.iter().filter(|it| it.id == token || it.name == token).collect();
    ensure!(
        !named.is_empty(),
        "there is no token {token:?}; `starling token list` lists the tokens"
    );
    Ok(named)
}

async fn set(args: &TokenSetArgs) -> anyhow::Result<()> {
    let client = args.node.client()?;
    let TokensView { tokens } = client.get("/v1/tokens").await?;
    let path = format!("/v1/tokens/{}", find(&tokens, &args.token)?[0].id);
    let patch = TokenPatch { limits: limits::patch(&args.limit).map(Some) };
    let response = send(client.request("PATCH", &path).json(&patch)).await?;
    let changed = json_of(&response)?;
    output::show(&changed, args.json, |token: &TokenView| render(std::slice::from_ref(token)))
}

async fn revoke(RevokeArgs { token, node }: &RevokeArgs) -> anyhow::Result<()> {
    let client = node.client()?;
    let TokensView { tokens } = client.get("/v1/tokens").await?;
    let named = find(&tokens, token)?;
    let revoked = match named[..] {
        [only] => only,
        _ => {
            let both: Vec<TokenView> = named.into_iter().cloned().collect();
            tell!("{}", render(&both).trim_end());
            bail!("two tokens are called {token:?}; name the one to revoke by its id");
        }
    };
    let path = format!("/v1/tokens/{}", revoked.id);
    let (answer, is_in_doubt) = send_write(client.request("DELETE", &path), MAYBE_DONE).await?;
    // A 404 on a retry is a success: an earlier attempt revoked the token, but failed before all nodes had confirmed
    // it.
    let is_gone = is_in_doubt && answer.status == StatusCode::NOT_FOUND;
    if !answer.status.is_success() && !is_gone {
        return Err(problem(&answer));
    }
    tell!("{} ({}) is revoked: every node that is up refuses it", revoked.name, revoked.id);
    if let Some(node) = revoked.name.strip_prefix(OF_NODE) {
        tell!("{node} writes a new one into its file admin-token");
    } else if is_last_admin(revoked, &tokens) {
        tell!("the only admin tokens left are in the nodes' admin-token files");
    }
    Ok(())
}

/// Whether `revoked` is the last admin token, not counting the nodes' own tokens.
fn is_last_admin(revoked: &TokenView, all: &[TokenView]) -> bool {
    let rules = |token: &TokenView| token.rights.iter().any(|right| right == Right::Admin.name());
    let mut others = all.iter().filter(|it| it.id != revoked.id && !it.name.starts_with(OF_NODE));
    rules(revoked) && !others.any(rules)
}

/// A line for each token. Optional fields have a column only if some token uses them.
fn render(tokens: &[TokenView]) -> String {
    type TokenColumn = (&'static str, fn(&TokenView) -> Option<String>, &'static str);
    let mut optional: Vec<TokenColumn> = vec![
        ("PREFIX", |token| token.prefix.as_ref().map(|prefix| format!("{prefix:?}")), "-"),
        ("ISOLATED", |token| token.isolated.then(|| "true".into()), "false"),
        ("LIMITS", |token| limits::describe(&token.limits), "none"),
    ];
    optional.retain(|(_, value, _)| tokens.iter().any(|token| value(token).is_some()));
    let names = ["ID", "NAME", "RIGHTS", "BUCKETS", "EXPIRES", "CERTIFICATE"].into_iter();
    let names = names.chain(optional.iter().map(|(name, ..)| *name));
    let mut table = Table::new(names.map(|name| (name, Align::Left)).collect::<Vec<_>>());
    for token in tokens {
        let mut row = vec![
            token.id.clone(),
            token.name.clone(),
            token.rights.join(","),
            token.buckets.join(","),
            token.expires.clone().unwrap_or_else(|| "never".into()),
            token.certificate.clone().unwrap_or_else(|| "-".into()),
        ];
        row.extend(
            optional.iter().map(|(_, value, unset)| value(token).unwrap_or((*unset).into())),
        );
        table.push(row.into_iter().map(Cell::from).collect::<Vec<_>>());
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
            limits: Default::default(),
            prefix: None,
            isolated: false,
        }
    }

    #[test]
    fn the_last_admin_token_is_detected_without_counting_node_tokens() {
        let own = token("1", "admin-token of node-1", &["read", "write", "admin"]);
        let ada = token("2", "ada", &["admin"]);
        let ci = token("3", "ci", &["read"]);
        let all = [own.clone(), ada.clone(), ci.clone()];
        assert!(is_last_admin(&ada, &all) && !is_last_admin(&ci, &all));
        let all = [own, ada.clone(), ci, token("4", "bob", &["admin"])];
        assert!(!is_last_admin(&ada, &all));
        let text = render(&all);
        assert!(text.contains("ada") && text.contains("never"), "{text}");
    }
}
