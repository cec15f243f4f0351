//! Chooses the steps that write a page's rows.

use drachma_protocol::wire::codec::Encode;

use super::super::numbers::{write_list, write_varint};
use super::fields::{CutRow, Cutter, Shape};
use super::{Coding, DIGITS, Derivation, EMPTY_TEXT, ENDS_BYTES, LONG_TEXT, ROWS, TEXT8};

/// `None` unless the bytes are a page of rows.
pub(in super::super) fn pack(page: &[u8]) -> Option<Vec<u8>> {
    let (ends, bytes) = page.split_at_checked(ENDS_BYTES)?;
    let mut cutter = Cutter::default();
    cutter.fields.reserve(bytes.len().min(u16::MAX.into()) / 4);
    let mut rows = Vec::with_capacity(ROWS);
    let mut start = 0;
    for end in ends.as_chunks().0 {
        let end = usize::from(u16::from_be_bytes(*end));
        rows.push(cutter.cut(bytes.get(start..end)?));
        start = end;
    }
    if start != bytes.len() {
        return None;
    }

    let mut writer = StepWriter { out: Vec::with_capacity(page.len()), literal: Vec::new(), numbers: Vec::new() };
    let mut shapes: Vec<Shape> = Vec::new();
    for row in &rows {
        let number = shapes.iter().position(|shape| *shape == row.shape).unwrap_or(shapes.len());
        if number == shapes.len() {
            shapes.push(row.shape);
        }
        writer.out.push(number as u8);
    }
    let mut column = Vec::with_capacity(ROWS);
    for shape in shapes {
        let rows: Vec<&CutRow> = rows.iter().filter(|row| row.shape == shape).collect();
        for field in 0..shape.fields {
            if shape.derived == Some(field) {
                let derivations = rows.iter().filter_map(|row| row.derivation);
                writer.step(Coding::PostingId, derivations.map(Derivation::to_number));
            } else {
                column.clear();
                column.extend(rows.iter().map(|row| cutter.fields[row.first + field]));
                writer.column(&column);
            }
        }
        writer.begin_step(Coding::End);
    }
    Some(writer.out)
}

struct StepWriter {
    out: Vec<u8>,
    /// The literal of the next step.
    literal: Vec<u8>,
    /// A buffer for a step's list.
    numbers: Vec<u64>,
}

impl StepWriter {
    /// Adds one field of each row.
    fn column(&mut self, column: &[&[u8]]) {
        let first = column[0];
        // Most fields have a single byte, which is not worth a call of `memcmp`.
        let is_constant = match first {
            [byte] => column.iter().all(|field| matches!(field, [other] if other == byte)),
            _ => column.iter().all(|field| *field == first),
        };
        if is_constant {
            self.literal.extend_from_slice(first);
        } else if column.iter().all(|field| number(field).is_some()) {
            self.step(Coding::Number, column.iter().filter_map(|field| number(field)));
        } else if column.iter().all(|field| text_length(field).is_some()) {
            self.step(Coding::TextHeader, column.iter().filter_map(|field| text_length(field)));
        } else {
            self.strings(column);
        }
    }

    /// Adds fields as bytes or digits, without their common prefix.
    fn strings(&mut self, column: &[&[u8]]) {
        let mut prefix = column[0];
        for field in column {
            prefix = &prefix[..prefix.iter().zip(*field).take_while(|(one, other)| one == other).count()];
        }
        self.literal.extend_from_slice(prefix);
        let rests = column.iter().map(|field| &field[prefix.len()..]);
        let lengths = rests.clone().map(|rest| rest.len() as u64);
        if rests.clone().flatten().all(|byte| DIGIT_VALUES[usize::from(*byte)] != NO_DIGIT) {
            self.step(Coding::Digits, lengths);
            let mut digits = rests.flatten().map(|byte| DIGIT_VALUES[usize::from(*byte)]);
            while let Some(upper) = digits.next() {
                self.out.push(upper << 4 | digits.next().unwrap_or(0));
            }
        } else {
            self.step(Coding::Bytes, lengths);
            for rest in rests {
                self.out.extend_from_slice(rest);
            }
        }
    }

    fn step(&mut self, coding: Coding, numbers: impl Iterator<Item = u64>) {
        self.begin_step(coding);
        self.numbers.clear();
        self.numbers.extend(numbers);
        write_list(&self.numbers, &mut self.out);
    }

    fn begin_step(&mut self, coding: Coding) {
        self.out.push(coding as u8);
        write_varint(self.literal.len() as u64, &mut self.out);
        self.out.append(&mut self.literal);
    }
}

const NO_DIGIT: u8 = u8::MAX;

/// The value of each byte as a digit. With comparisons, a random UUID would cause many mispredicted branches.
static DIGIT_VALUES: [u8; 256] = {
    let mut values = [NO_DIGIT; 256];
    let mut value = 0;
    while value < DIGITS.len() {
        values[DIGITS[value] as usize] = value as u8;
        value += 1;
    }
    values
};

/// The number of which a field is the shortest encoding.
fn number(field: &[u8]) -> Option<u64> {
    let number = match *field {
        [number @ ..=0x7f] | [0xcc, number] => number.into(),
        [0xcd, high, low] => u16::from_be_bytes([high, low]).into(),
        [0xce, ref bytes @ ..] => u32::from_be_bytes(*bytes.as_array()?).into(),
        [0xcf, ref bytes @ ..] => u64::from_be_bytes(*bytes.as_array()?),
        _ => return None,
    };
    (number.encoded_len() == field.len()).then_some(number)
}

/// The length of which a field is the shortest header of a text.
fn text_length(field: &[u8]) -> Option<u64> {
    match *field {
        [marker @ EMPTY_TEXT..=0xbf] => Some((marker - EMPTY_TEXT).into()),
        [TEXT8, length @ LONG_TEXT..=u8::MAX] => Some(length.into()),
        _ => None,
    }
}
