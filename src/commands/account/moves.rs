//! `drachma account move`: moves single accounts to another group.

use std::collections::BTreeSet;

use clap::Args;
use drachma_admin::names::AccountNames;
use drachma_admin::reshard;
use drachma_protocol::ids::{AccountId, GroupId, ShardId};
use drachma_protocol::placement::plan::PlannedMove;

use crate::cli::Context;
use crate::cli::account_moves::execute;
use crate::cli::accounts::{AccountTarget, LedgerArg};
use crate::cli::exit::{Failure, Outcome};
use crate::cli::moves::MoveOptions;
use crate::cli::names::ShownAccount;

/// The arguments of `drachma account move`.
#[derive(Args, Clone, Debug)]
pub(crate) struct MoveArgs {
    /// The accounts
    #[arg(required = true, value_name = "ACCOUNT", value_delimiter = ',')]
    pub(crate) accounts: Vec<String>,
    /// The target group
    pub(crate) group: GroupId,
    /// The shard of that group that takes them [default: their original shard if it is there, or the one with the
    /// fewest moved accounts]
    #[arg(long, value_name = "SHARD")]
    pub(crate) host: Option<ShardId>,
    /// Their ledger
    #[command(flatten)]
    pub(crate) ledger: LedgerArg,
    /// How to move them
    #[command(flatten)]
    pub(crate) options: MoveOptions,
}

/// `drachma account move`: a plan that takes the accounts from where they are.
///
/// # Errors
/// Exit status 1 if accounts stay, 3 if a group does not respond, 130 if it is interrupted.
pub(crate) async fn move_accounts(context: &Context, args: &MoveArgs) -> Outcome {
    let mut accounts = BTreeSet::new();
    for account in &args.accounts {
        accounts.insert(match args.ledger.target(account).map_err(Failure::usage)? {
            AccountTarget::Numbered(id) => id,
            AccountTarget::Named(ledger, name) => {
                context.books.account(&ledger, &name, Some(context.timeout)).await?.raw.id
            }
        });
    }
    let present = reshard::current_placement(&context.admin()).await?;
    let to = args.group;
    let host = args.host;
    let line = |account: &AccountId| PlannedMove {
        account: *account,
        from: present.group_of(*account).unwrap_or(to),
        to,
        host,
    };
    let plan: Vec<PlannedMove> = accounts.iter().map(line).collect();
    reshard::check(&context.client.map(), &plan).map_err(Failure::usage)?;
    let more = if plan.len() > 1 { format!(" and {} more", plan.len() - 1) } else { String::new() };
    let first = plan[0].account;
    let first = ShownAccount::new(first, &AccountNames::of(&context.admin(), [first]).await);
    execute(context, &format!("account {first}{more} to {to}"), &plan, &args.options).await
}
