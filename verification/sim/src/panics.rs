//! Turns panics of roles into violations with message and location, without printing them.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind, set_hook, take_hook};
use std::sync::Once;

thread_local! {
    static INSIDE: Cell<bool> = const { Cell::new(false) };
    static MESSAGE: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs `work` and returns its result. Panics elsewhere are printed as usual.
///
/// # Errors
/// The message and location of the panic.
pub(crate) fn catch<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = take_hook();
        set_hook(Box::new(move |info| if INSIDE.get() { MESSAGE.set(Some(describe(info))) } else { before(info) }));
    });
    INSIDE.set(true);
    // Half-changed state is not used again: the world only reports what has happened so far.
    let result = catch_unwind(AssertUnwindSafe(work));
    INSIDE.set(false);
    result.map_err(|_| MESSAGE.take().unwrap_or_else(|| "a panic without a message".to_owned()))
}

fn describe(info: &PanicHookInfo<'_>) -> String {
    let text = info.payload_as_str().unwrap_or("a panic without a message");
    info.location()
        .map_or_else(|| text.to_owned(), |location| format!("{text} ({}:{})", location.file(), location.line()))
}

#[cfg(test)]
mod tests {
    use super::catch;

    #[test]
    fn a_panic_is_caught_with_its_message_and_place() {
        let message = catch(|| assert_eq!(1 + 1, 3, "arithmetic")).expect_err("it panics");
        assert!(message.contains("arithmetic") && message.contains("panics.rs:"), "{message}");
        assert_eq!(catch(|| 5), Ok(5));
    }
}
