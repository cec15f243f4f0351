//! The pages of history files. Clients choose the notes that the packer reads, and peers send packed files.

use drachma_ledger::lsm::pack::{Packing, pack, unpack};

use crate::{Checked, with_peak_memory};

const ROWS_PER_PAGE: usize = 64;
const MAX_ROW_BYTES: usize = 1023;
/// Separates the rows in an input. MessagePack does not use this marker.
const SEPARATOR: u8 = 0xc1;
/// The position of a packed page's [`Packing`].
const PACKING_AT: usize = 8;

/// Any bytes unpack exactly as they were packed, and any rows are stored by columns. Unpacking forged bytes causes
/// neither a panic nor disproportionate memory use.
pub fn history_page(data: &[u8]) -> Checked {
    unpack_forged(data);
    for packing in Packing::ALL {
        round_trip(data, packing);
    }

    // With the number of another packing, the input reaches that one's reader.
    let mut forged = round_trip(data, Packing::Plain);
    for packing in Packing::ALL {
        forged[PACKING_AT] = packing as u8;
        assert!(unpack_forged(&forged).is_none_or(|page| page == data), "only the page with that checksum is accepted");
    }

    let rows = data.split(|byte| *byte == SEPARATOR).map(|row| &row[..row.len().min(MAX_ROW_BYTES)]);
    let mut ends = Vec::new();
    let mut bytes = Vec::new();
    for row in rows.cycle().take(ROWS_PER_PAGE) {
        bytes.extend_from_slice(row);
        ends.extend_from_slice(&(bytes.len() as u16).to_be_bytes());
    }
    let packed = round_trip(&[ends, bytes].concat(), Packing::Columns);
    assert_eq!(packed[PACKING_AT], Packing::Columns as u8, "the packer needs no fallback for rows");
    Checked::fully_if(data.contains(&SEPARATOR))
}

/// Returns the packed page.
fn round_trip(page: &[u8], packing: Packing) -> Vec<u8> {
    let mut packed = Vec::new();
    pack(page, packing, &mut packed);
    assert!(unpack(&packed).is_some_and(|again| again == page), "{packing:?} is exact");
    packed
}

fn unpack_forged(bytes: &[u8]) -> Option<Vec<u8>> {
    let (page, memory) = with_peak_memory(|| unpack(bytes));
    // A byte of LZ4 may stand for 255, and the steps of a page have a limit.
    assert!(memory < (4 << 20) + 256 * bytes.len(), "{memory} bytes of memory for {} bytes", bytes.len());
    page
}
