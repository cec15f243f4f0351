//! What a parsed command does. The program and the shell run it in their own ways.

use std::pin::Pin;

use super::exit::Outcome;
use super::globals::Globals;
use super::{Context, rights};

/// A command whose arguments have been checked.
pub(crate) enum Action {
    /// It needs no connection, or opens its own. A shell runs it in another process.
    Standalone(Box<dyn FnOnce(&Globals) -> Outcome>),
    /// It needs only a connection, which a shell shares between its commands.
    Connected(ConnectedAction),
}

impl Action {
    pub(crate) fn standalone(run: impl FnOnce(&Globals) -> Outcome + 'static) -> Action {
        Action::Standalone(Box::new(run))
    }

    pub(crate) fn connected(needs: Requires, run: impl AsyncFnOnce(&Context, &Globals) -> Outcome + 'static) -> Action {
        let body: Body = Box::new(move |context, globals| Box::pin(async move { run(context, globals).await }));
        Action::Connected(ConnectedAction { needs, body })
    }
}

/// The preconditions of a command. They are checked first, because it would otherwise fail as if the cluster were down.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Requires {
    Nothing,
    /// The role `operator`.
    Operator,
}

type Body = Box<dyn for<'a> FnOnce(&'a Context, &'a Globals) -> Pin<Box<dyn Future<Output = Outcome> + 'a>>>;

/// A command that waits for its connection.
pub(crate) struct ConnectedAction {
    needs: Requires,
    body: Body,
}

impl ConnectedAction {
    /// Checks what the command needs, and runs it.
    pub(crate) async fn run(self, context: &Context, globals: &Globals) -> Outcome {
        if matches!(self.needs, Requires::Operator) {
            // A shell's connection may be older than the last change of members.
            let refresh = context.client.refresh_map(context.timeout);
            tokio::join!(rights::require_operator(context), refresh).0?;
        }
        context.explaining_refusal((self.body)(context, globals)).await
    }
}
