//! Formats the results of repeated runs for a Markdown table.

use drachma::cli::output::significant;

/// The median, minimum and maximum, such as `**12.5** (9.80 to 13.1)`.
pub(super) fn spread(mut values: Vec<f64>) -> String {
    values.sort_by(f64::total_cmp);
    match &values[..] {
        [] => String::new(),
        [only] => significant(*only),
        [min, .., max] => {
            format!("**{}** ({} to {})", significant(values[values.len() / 2]), significant(*min), significant(*max))
        }
    }
}

/// The middle value, or the higher of the two.
///
/// # Panics
/// If there is none.
pub(super) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_runs_show_their_median_and_range() {
        assert_eq!(spread(vec![200_000.0, 12.34, 161_234.0]), "**161,000** (12.3 to 200,000)");
        assert_eq!(spread(vec![5.214]), "5.21");
    }
}
