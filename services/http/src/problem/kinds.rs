//! Every kind of problem, with its status and its explanation.

use drachma_client::Reason;

use super::ProblemType;

macro_rules! kinds {
    ($($name:ident $status:literal $code:literal $title:literal $advice:literal;)+) => {
        $(pub(crate) static $name: ProblemType = ProblemType {
            status: $status,
            code: $code,
            title: $title,
            advice: $advice
        };)+
        static ERRORS: &[&ProblemType] = &[$(&$name),+];
    };
}

kinds! {
    INVALID_REQUEST 400 "invalid_request" "Invalid request"
        "Correct the request; /v1/openapi.json describes it.";
    MALFORMED_JSON 400 "malformed_json" "Malformed JSON"
        "The body must be one JSON object, in UTF-8.";
    INVALID_AMOUNT 400 "invalid_amount" "Invalid amount"
        "An amount is a string, with a point if its ledger has a scale, and is never rounded: \"50.00\" in EUR, \"5000\" in JPY.";
    IDEMPOTENCY_KEY_REQUIRED 400 "idempotency_key_required" "Name required"
        "Name the transaction in the header Idempotency-Key, such as order-4711, and send the same name with every retry.";
    KEY_IDEMPOTENCY_KEY_REQUIRED 400 "idempotency_key_required" "Idempotency-Key required"
        "An `add`, `append` or `swap` must not take effect twice. Send the header Idempotency-Key, such as a UUID, and the same one with every retry.";
    TOO_MANY_LINES 400 "too_many_lines" "Too many lines"
        "A report has at most 10,000 lines. Ask for a smaller `depth` or a narrower `match`, or use `drachma ledger report`.";
    UNAUTHENTICATED 401 "unauthenticated" "Not authenticated"
        "Send the header `Authorization: Bearer drm_...`; `drachma access token create USER` issues a token.";
    DENIED 403 "denied" "Denied"
        "GET /v1/whoami shows the user's rights. A user who is limited to some ledgers also gets this for an account that is missing.";
    KEY_DENIED 403 "denied" "Key denied"
        "The user may not use this key in this way. GET /v1/whoami shows its permissions, and in `keys` the parts before the first / that it may use.";
    NOT_FOUND 404 "not_found" "No such path"
        "/v1/openapi.json lists the paths of the API. In a name, write / as %2F.";
    NO_SUCH_LEDGER 404 "no_such_ledger" "No such ledger"
        "No ledger has this name. Define it with PUT /v1/ledgers/{ledger}.";
    NO_SUCH_ACCOUNT 404 "no_such_account" "No such account"
        "The ledger has no such account. Create it with PUT /v1/ledgers/{ledger}/accounts/{name}.";
    NO_SUCH_CHART 404 "no_such_chart" "No chart of accounts"
        "The ledger has no chart of accounts. Give it one with PUT /v1/ledgers/{ledger}/chart, or report by name or by code.";
    NO_SUCH_KEY 404 "no_such_key" "No such key"
        "The key was never written, was deleted, or has expired.";
    NO_SUCH_TRANSACTION 404 "no_such_transaction" "No such transaction"
        "The name has no outcome that the user may see. That is not final: a request may still be on its way. To be sure, cancel the name.";
    METHOD_NOT_ALLOWED 405 "method_not_allowed" "Method not allowed"
        "The header Allow lists the methods of this path.";
    REQUEST_TIMEOUT 408 "request_timeout" "Body too slow"
        "The body did not arrive within 10 seconds. Send the request again.";
    ALREADY_COMMITTED 409 "already_committed" "Already committed"
        "A request under this name has committed, and nothing was undone. Repeat your request to see whether it was yours; to undo it, release or reverse it.";
    ALREADY_CLOSED 409 "already_closed" "Already closed"
        "The ledger is closed up to a later date, and a period cannot be opened again. GET /v1/ledgers/{ledger}/closing shows that date.";
    EXISTS_DIFFERENT 409 "exists_different" "Exists with other content"
        "The ledger or account exists with other content, which never changes. Choose another name or number.";
    NOT_EMPTY 409 "not_empty" "Account not empty"
        "An account can only be closed with a balance of zero and no holds.";
    ACCOUNTS_LIMIT 409 "accounts_limit" "Too many accounts"
        "A group has reached `[limits] accounts`. An operator must raise the limit, or add a group.";
    NOT_A_NUMBER 409 "not_a_number" "Not a number"
        "The value of a key in `add` is not a whole number in decimal digits. No key has changed.";
    COUNTER_OVERFLOW 409 "overflow" "Overflow"
        "An `add` would take a counter beyond 64 bits. No key has changed.";
    VALUES_TOO_LARGE 409 "too_large" "Too large"
        "An `append` would take a value beyond 256 KiB, or the values to read, swap and append to exceed 2 MiB. No key has changed.";
    KEY_BYTES_LIMIT 409 "key_bytes_limit" "Too many keys"
        "A group has reached `[limits] key_bytes`, or the user its share. No key has changed. Delete keys, or ask an operator to raise the limit.";
    KEY_REJECTED 409 "rejected" "Rejected"
        "The cluster has rejected the transaction. No key has changed.";
    CURSOR_DIVERGED 409 "cursor_diverged" "Cursor diverged"
        "This cluster was restored from a backup or set back to older disks, and lacks changes that the reader has already seen.";
    UNREADABLE_CHANGE 409 "unreadable_change" "Unreadable change"
        "The next transaction is damaged in the history. Tell an operator, who finds `unreadable_change` in the runbook.";
    KEYS_TRIMMED 410 "keys_trimmed" "Changes of keys dropped"
        "A group keeps only its recent changes of keys. Continue without `keys`, read the gap from a backup, or take a cursor with from=now and scan the keys again.";
    CURSOR_EXPIRED 410 "cursor_expired" "Cursor expired"
        "A shard or an account has moved since the cursor was issued. Begin the list again.";
    WATCH_EXPIRED 410 "watch_expired" "Watch expired"
        "The watch would miss changes. List the keys again, and continue with the `watch` of that list.";
    PRECONDITION_FAILED 412 "precondition_failed" "Precondition failed"
        "No key has changed. Read the present values and revisions before you try again.";
    TOO_LARGE 413 "too_large" "Body too large"
        "A body has at most 1 MiB, a batch 4 MiB, the value of a key 256 KiB, and the request for a session 1 KiB.";
    UNSUPPORTED_MEDIA_TYPE 415 "unsupported_media_type" "Unsupported media type"
        "Send the body uncompressed, with the header `Content-Type: application/json`, as `curl --json` does.";
    COMPRESSED_VALUE 415 "unsupported_media_type" "Compressed value"
        "A value is stored as it is sent, and would be returned without its Content-Encoding. Leave that header out.";
    WRONG_HOST 421 "wrong_host" "Wrong host"
        "This server listens on loopback, so the header Host must be localhost or a loopback address. A proxy must rewrite it.";
    WRONG_CLUSTER 421 "wrong_cluster" "Wrong cluster"
        "The header Drachma-Cluster names another cluster, where this request may have committed. Check the address, and do not repeat the request here.";
    IDEMPOTENCY_CONFLICT 422 "idempotency_conflict" "Name used for another request"
        "This name belongs to another request, which may have moved money. Find out why they differ before you take a new name.";
    KEY_IDEMPOTENCY_CONFLICT 422 "idempotency_conflict" "Idempotency-Key used for another write"
        "An earlier request for this key had the same Idempotency-Key, but other content. This one has changed nothing. Each new write needs a new Idempotency-Key.";
    OVERLOADED 429 "overloaded" "Overloaded"
        "Too many requests are in progress on this node. Repeat the request after Retry-After, with the same name.";
    REPORT_FAILED 503 "report_failed" "Report failed"
        "The nodes lack memory for the names, are too old, or have an inconsistent history. Show `detail` to an operator.";
    UNAVAILABLE 503 "unavailable" "No final answer"
        "If this was a payment, money may have moved: repeat it with the same name, or cancel it.";
    KEY_UNAVAILABLE 503 "unavailable" "No final answer for keys"
        "Repeat a read. A write may have taken effect, or may still do so: repeat it with the same Idempotency-Key, or read the key if it had none.";
}

/// Follows the cause of every rejection, because users do not expect that a rejection uses up the name.
pub(super) const AFTER_REJECTION: &str = "No money moved. Another attempt needs a new name.";

const fn rejection(code: &'static str, title: &'static str, advice: &'static str) -> ProblemType {
    ProblemType { status: 402, code, title, advice }
}

/// The reasons for which the cluster rejects a named transaction. `An account` is replaced by its name, if that is
/// known.
static REJECTIONS: &[ProblemType] = &[
    rejection("exceeds_credits", "Insufficient funds", "An account has too little available."),
    rejection("exceeds_debits", "Balance would be positive", "An account must not have a balance above zero."),
    rejection("no_such_account", "No such account", "An account does not exist in this ledger."),
    rejection("same_account", "Same account", "A transfer needs two different accounts."),
    rejection("ledger_mismatch", "Wrong ledger", "An account is in another ledger than its transfer."),
    rejection("closed", "Account closed", "An account is closed."),
    rejection("frozen", "Account frozen", "An account is frozen."),
    rejection("no_floor", "No overdraft rule", "An account needs the rule `no_overdraft` to have an overdraft limit."),
    rejection("period_closed", "Period closed", "The effective date is in a closed period of the ledger."),
    rejection("overflow", "Overflow", "A total or a counter would overflow."),
    rejection("condition", "Condition failed", "A condition does not hold."),
    rejection("cancelled", "Cancelled", "The name was cancelled before a request under it committed."),
    rejection("too_large", "Too large", "A value, or the whole transaction, would exceed its size limit."),
    rejection("not_a_number", "Not a number", "The value of a key in `add` is not a whole number."),
    rejection("exists_different", "Exists with other content", "An account exists with another rule, code or history."),
    rejection("accounts_limit", "Too many accounts", "A group has reached `[limits] accounts`."),
    rejection("key_bytes_limit", "Too many keys", "A group has reached `[limits] key_bytes`."),
    rejection("holds_limit", "Too many holds", "A group has reached `[limits] holds`."),
    rejection("not_a_hold", "Not a hold", "The transaction to capture or release holds nothing."),
    rejection("pending_not_found", "No such hold", "The hold does not exist."),
    rejection("pending_already_posted", "Hold already captured", "The hold was captured before."),
    rejection("pending_already_voided", "Hold already released", "The hold was released before."),
    rejection("pending_expired", "Hold expired", "The hold has expired."),
    rejection("exceeds_pending_amount", "More than was held", "The amount to capture exceeds the held amount."),
    rejection("not_reversible", "Not reversible", "The transaction has posted nothing, or is itself a reversal."),
    rejection("exceeds_reversible", "More than was paid", "All reversals of a transfer together would exceed it."),
    rejection("no_such_transaction", "No such transaction", "The earlier transaction has not committed."),
];

/// For the reasons that only hand-made transactions can get.
static REJECTED: ProblemType = rejection("rejected", "Rejected", "The cluster has rejected the transaction.");

pub(super) fn of_rejection(reason: Reason) -> &'static ProblemType {
    let code = reason.to_string();
    REJECTIONS.iter().find(|kind| kind.code == code).unwrap_or(&REJECTED)
}

pub(crate) fn of_key_rejection(reason: Reason) -> &'static ProblemType {
    match reason {
        Reason::NotANumber => &NOT_A_NUMBER,
        Reason::Overflow => &COUNTER_OVERFLOW,
        Reason::TooLarge => &VALUES_TOO_LARGE,
        Reason::KeyBytesLimit => &KEY_BYTES_LIMIT,
        _ => &KEY_REJECTED,
    }
}

fn all() -> impl Iterator<Item = &'static ProblemType> {
    ERRORS.iter().copied().chain(REJECTIONS).chain([&REJECTED])
}

/// The page that explains a code. Some codes occur both as a rejection and as an error.
pub(crate) fn page(code: &str) -> Option<String> {
    let section = |kind: &ProblemType| {
        let end = if kind.status == 402 { format!("\n{AFTER_REJECTION}") } else { String::new() };
        format!("{} {code}: {}\n\n{}{end}\n", kind.status, kind.title, kind.advice)
    };
    let sections: Vec<String> = all().filter(|kind| kind.code == code).map(section).collect();
    (!sections.is_empty()).then(|| sections.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_that_a_payment_can_get_is_explained() {
        let reasons = Reason::ALL.iter().map(|(reason, _)| *reason);
        let unexplained: Vec<String> = reasons
            .filter(|reason| of_rejection(*reason).code == "rejected")
            .map(|reason| reason.to_string())
            .collect();
        let impossible = "zero_amount id_conflict pending_different_accounts linked_event_failed linked_event_chain_open \
                          no_history zero_id not_empty other";
        assert_eq!(unexplained.join(" "), impossible);
    }

    #[test]
    fn the_reference_lists_every_code_with_its_status() {
        let reference = include_str!("../../../../docs/reference/errors.md");
        for ProblemType { status, code, .. } in all() {
            let is_row = |row: &str| row.starts_with(&format!("| {status} |")) && row.contains(&format!("`{code}`"));
            assert!(reference.lines().any(is_row), "{status} {code}");
            assert!(page(code).unwrap().contains(&format!("{status} {code}")));
        }
        assert_eq!(page("<script>"), None);
    }
}
