//! What a parsed command does. The program and the shell run it in their own ways.

use std::pin::Pin;

use super::exit::Outcome;
use super::globals::Globals;
use super::{Context, rights, waiting};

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
        Action::Connected(ConnectedAction { needs, waits_for_cluster: false, body })
    }

    /// Lets a connected command wait until a node responds, if it follows the cluster until it is interrupted.
    pub(crate) fn waiting_for_cluster(self, waits_for_cluster: bool) -> Action {
        match self {
            Action::Connected(action) => Action::Connected(ConnectedAction { waits_for_cluster, ..action }),
            standalone => standalone,
        }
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
    waits_for_cluster: bool,
    body: Body,
}

impl ConnectedAction {
    /// Runs the command on a connection of its own.
    pub(crate) async fn connect_and_run(self, globals: &Globals) -> Outcome {
        let context =
            if self.waits_for_cluster { waiting::connect(globals).await? } else { Context::connect(globals).await? };
        self.run(&context, globals).await
    }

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
