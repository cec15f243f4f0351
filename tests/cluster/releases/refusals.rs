//! The data directories of 0.3.0 are refused, and stay as they are, so that 0.3.0 can still back them up.

use super::{DATA, Release};
use crate::support::content;

#[test]
fn the_data_directories_of_0_3_0_are_refused_untouched_with_the_way_out() {
    let scratch = Release::of("0.3.0").unpack(DATA);
    let files = || ["n1", "n2", "n3", "tls"].map(|name| content(&scratch.0.join("data").join(name)));
    let before = files();
    for line in [
        "node --id n1",
        "up --detach --port 0",
        "node disk check data/n1",
        "backup recover collect --data data/n1 salvage --yes",
    ] {
        let words: Vec<&str> = line.split(' ').collect();
        scratch.refused(&words, 2, &["written by Drachma 0.3.0 or earlier", "`drachma backup restore`"]);
        assert!(files() == before, "`{line}` has changed a directory");
    }
}
