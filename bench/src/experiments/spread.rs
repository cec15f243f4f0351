//! Formats the results of repeated runs for a Markdown table.

/// The median, minimum and maximum, such as `**12.5** (9.80 to 13.1)`.
pub(super) fn spread(mut values: Vec<f64>) -> String {
    values.sort_by(f64::total_cmp);
    match &values[..] {
        [] => String::new(),
        [only] => rounded(*only),
        [min, .., max] => format!("**{}** ({} to {})", rounded(values[values.len() / 2]), rounded(*min), rounded(*max)),
    }
}

/// A number with three significant digits.
fn rounded(value: f64) -> String {
    if value < 100.0 {
        return if value < 10.0 { format!("{value:.2}") } else { format!("{value:.1}") };
    }
    let unit = 10u64.pow(value.log10() as u32 - 2);
    let digits = ((value / unit as f64).round() as u64 * unit).to_string();
    let thousands = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
    thousands.collect::<Vec<_>>().join(",")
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
