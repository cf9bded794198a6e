//! `starling cluster invite`.

use clap::Args;

use crate::client::{NodeArgs, read};
use crate::exit::{Outcome, WrongUsage};
use crate::output;
use crate::output::tell;
use starling_api::invitations::{InvitationView, NewInvitation};
use starling_types::NodeId;

/// Invites a node: prints a text with which a new machine gets its certificate and joins, once and within an hour.
/// There it goes to `starling server --invitation -`. A node that is in the cluster gets a new certificate so.
#[derive(Args, Debug)]
pub(crate) struct InviteArgs {
    /// The id of the node
    name: String,
    #[command(flatten)]
    node: NodeArgs,
}

pub(crate) async fn run(args: InviteArgs) -> anyhow::Result<Outcome> {
    let node = NodeId::new(&args.name).map_err(|error| WrongUsage(error.to_string()))?;
    let client = args.node.client()?;
    let answer = client.post_json("/v1/invitations", &NewInvitation { node }).await?;
    let InvitationView { node, expires, invitation, .. } = read(&answer)?;
    tell!("good for {node}, once, until {expires}: starling server --invitation -");
    output::write_line(&invitation)?;
    Ok(Outcome::Done)
}
