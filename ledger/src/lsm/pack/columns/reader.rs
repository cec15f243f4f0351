//! Follows the steps that write a page's rows. Its result for a packed page must never change.

use drachma_protocol::planted::planted;
use drachma_protocol::wire::codec::Encode;

use super::super::numbers::{read_list, read_varint};
use super::{Coding, DIGITS, Derivation, EMPTY_TEXT, ENDS_BYTES, ID_BYTES, LONG_TEXT, MAX_FIELDS, ROWS, TEXT8};

/// Strings up to this length are copied with this many bytes, which takes two instructions instead of a call.
const SHORT: usize = 32;
/// The most bytes in the rows of a page, whose ends have 16 bits.
const MAX_BYTES: usize = u16::MAX as usize;

const CODINGS: [Coding; 6] =
    [Coding::End, Coding::Bytes, Coding::Digits, Coding::Number, Coding::TextHeader, Coding::PostingId];

struct Step {
    coding: Coding,
    /// The position of its literal in [`Columns::strings`].
    literal: usize,
    literal_len: usize,
    /// The position of the next row's number in [`Columns::numbers`].
    number: usize,
    /// The position of the next row's string in [`Columns::strings`].
    string: usize,
}

/// The data of all steps.
struct Columns {
    numbers: Vec<u64>,
    /// The literals, bytes and digits, as they appear in rows.
    strings: Vec<u8>,
    /// About the size of all rows.
    size: usize,
}

/// `None` if the bytes are malformed.
pub(in super::super) fn unpack(packed: &[u8]) -> Option<Vec<u8>> {
    let (shape_of_rows, mut input) = packed.split_first_chunk::<ROWS>()?;
    let mut rows_of_shapes = [0; ROWS];
    for shape in shape_of_rows {
        *rows_of_shapes.get_mut(usize::from(*shape))? += 1;
    }
    let strings = Vec::with_capacity(MAX_BYTES.min(packed.len() * 3 / 2));
    let mut columns = Columns { numbers: Vec::with_capacity(16 * ROWS), strings, size: 0 };
    let mut shapes = Vec::new();
    for rows in rows_of_shapes.into_iter().take_while(|rows| *rows > 0) {
        shapes.push(columns.read_steps(&mut input, rows)?);
    }
    if !input.is_empty() {
        return None;
    }
    columns.strings.extend_from_slice(&[0; SHORT]);

    let mut page = Vec::with_capacity(ENDS_BYTES + columns.size.min(MAX_BYTES) + SHORT);
    page.resize(ENDS_BYTES, 0);
    for (row, shape) in shape_of_rows.iter().enumerate() {
        columns.write_row(shapes.get_mut(usize::from(*shape))?, &mut page)?;
        let end = u16::try_from(page.len() - ENDS_BYTES).ok()?;
        page.as_chunks_mut().0[row] = end.to_be_bytes();
    }
    Some(page)
}

impl Columns {
    /// Reads the steps of a shape with this number of rows.
    fn read_steps(&mut self, input: &mut &[u8], rows: usize) -> Option<Vec<Step>> {
        let mut steps = Vec::with_capacity(32);
        // Each string is written at least once, so more of them cannot fit into a page.
        while steps.len() <= MAX_FIELDS && self.strings.len() <= MAX_BYTES {
            let step = self.read_step(input, rows)?;
            let is_last = step.coding == Coding::End;
            steps.push(step);
            if is_last {
                return Some(steps);
            }
        }
        None
    }

    fn read_step(&mut self, input: &mut &[u8], rows: usize) -> Option<Step> {
        let coding = *CODINGS.get(usize::from(*input.split_off_first()?))?;
        let literal = self.strings.len();
        let literal_len = length(read_varint(input)?)?;
        self.strings.extend_from_slice(input.split_off(..literal_len)?);
        let step = Step { coding, literal, literal_len, number: self.numbers.len(), string: self.strings.len() };
        if coding != Coding::End {
            self.numbers.resize(step.number + rows, 0);
            read_list(input, &mut self.numbers[step.number..])?;
        }

        let numbers = &self.numbers[step.number..];
        let total = || length(numbers.iter().copied().fold(0, u64::saturating_add));
        let size = match coding {
            Coding::End => 0,
            Coding::Bytes => {
                let total = total()?;
                self.strings.extend_from_slice(input.split_off(..total)?);
                total
            }
            Coding::Digits => {
                let total = total()?;
                let pairs = input.split_off(..total.div_ceil(2))?;
                let digits = |pair: &u8| [pair >> 4, pair & 0xf].map(|value| DIGITS[usize::from(value)]);
                self.strings.extend(pairs.iter().flat_map(digits));
                self.strings.truncate(step.string + total);
                total
            }
            Coding::Number => rows * (1 + size_of::<u64>()),
            Coding::TextHeader => rows * 2,
            Coding::PostingId => rows * ID_BYTES,
        };
        self.size += rows * literal_len + size;
        Some(step)
    }

    /// Appends the next row of a shape.
    fn write_row(&self, steps: &mut [Step], page: &mut Vec<u8>) -> Option<()> {
        let start = page.len();
        let mut derived = None;
        for step in steps {
            self.copy(step.literal, step.literal_len, page);
            if step.coding == Coding::End {
                break;
            }
            let number = self.numbers[step.number];
            step.number += 1;
            match step.coding {
                Coding::End => {}
                Coding::Bytes | Coding::Digits => {
                    self.copy(step.string, number as usize, page);
                    step.string += number as usize;
                }
                Coding::Number => {
                    planted!(Bug::UnpackingUnchecked => number ^ u64::from(number > 0xffff), else number).encode(page);
                }
                Coding::TextHeader => match u8::try_from(number).ok()? {
                    length @ ..LONG_TEXT => page.push(EMPTY_TEXT + length),
                    length => page.extend_from_slice(&[TEXT8, length]),
                },
                Coding::PostingId => {
                    derived = Some((page.len(), Derivation::from_number(number)));
                    page.extend_from_slice(&[0; ID_BYTES]);
                }
            }
        }
        if let Some((position, derivation)) = derived {
            let id = derivation.id(&page[start..])?;
            page[position..position + ID_BYTES].copy_from_slice(&id);
        }
        Some(())
    }

    /// Appends a range of the strings. [`read_step`](Self::read_step) has checked that it exists.
    #[inline]
    fn copy(&self, start: usize, len: usize, page: &mut Vec<u8>) {
        if len <= SHORT {
            let end = page.len() + len;
            page.extend_from_slice(&self.strings[start..start + SHORT]);
            page.truncate(end);
        } else {
            page.extend_from_slice(&self.strings[start..start + len]);
        }
    }
}

/// A number of bytes, unless no page has that many.
fn length(number: u64) -> Option<usize> {
    u16::try_from(number).ok().map(usize::from)
}
