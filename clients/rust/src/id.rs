//! Ids for transfers and transactions.

use std::time::{SystemTime, UNIX_EPOCH};

use drachma_protocol::ids::TransferId;

use crate::backoff::random;

/// Generates an id for a transfer or a transaction: 48 bits of milliseconds since 1970, then 80 random bits. Later ids
/// are greater, which is the most efficient order for the cluster.
///
/// Store the id with the payment before you send it. Then you can resend the payment at any time, and it is made only
/// once.
pub fn new_id() -> TransferId {
    let millis = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis());
    let random = u128::from(random()) << 64 | u128::from(random());
    TransferId((millis & ((1 << 48) - 1)) << 80 | random >> 48)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn ids_differ_and_begin_with_the_time() {
        let ids: Vec<u128> = (0..10_000).map(|_| new_id().0).collect();
        assert!(ids.windows(2).all(|pair| pair[1] >> 80 >= pair[0] >> 80));
        assert!(ids[0] >> 80 > 1_600_000_000_000, "{:x}", ids[0]);
        assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), ids.len());
        // Each random bit is set in about half of the ids.
        for bit in 0..80 {
            let set = ids.iter().filter(|id| *id >> bit & 1 == 1).count();
            assert!((4_500..5_500).contains(&set), "bit {bit}: {set}");
        }
    }
}
