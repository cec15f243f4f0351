//! Writes and reads single numbers, and lists of similar numbers.
//!
//! A *varint* has seven bits in each byte, the lowest first. The highest bit says that another byte follows.
//!
//! A *list* has a byte with a width, its least number as a varint, and each number's distance from that one in `width`
//! bytes. So equal numbers take no space. The lowest bytes of all distances come first, then the second ones, and so
//! on, which lets LZ4 remove the zeros that one large number causes. With [`DIFFERENCES`] before it, and the first
//! number as a varint, the list has the differences between neighbours instead, with their sign in the lowest bit.

/// Marks a list of differences. No width has this value.
const DIFFERENCES: u8 = 0xff;

pub(super) fn write_varint(mut number: u64, out: &mut Vec<u8>) {
    while number > 0x7f {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

#[inline]
pub(super) fn read_varint(input: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    let mut shift = 0;
    while shift < u64::BITS {
        let byte = *input.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte <= 0x7f {
            return Some(number);
        }
        shift += 7;
    }
    None
}

/// Appends a list, which must not be empty.
pub(super) fn write_list(numbers: &[u64], out: &mut Vec<u8>) {
    let difference = |pair: &[u64]| {
        let signed = pair[1].wrapping_sub(pair[0]).cast_signed();
        (signed << 1 ^ signed >> 63).cast_unsigned()
    };
    let differences: Vec<u64> = numbers.windows(2).map(difference).collect();
    if spread(&differences) < spread(numbers) {
        out.push(DIFFERENCES);
        write_varint(numbers[0], out);
        write_distances(&differences, out);
    } else {
        write_distances(numbers, out);
    }
}

fn least(numbers: &[u64]) -> u64 {
    numbers.iter().copied().min().unwrap_or(0)
}

fn spread(numbers: &[u64]) -> u64 {
    numbers.iter().copied().max().unwrap_or(0) - least(numbers)
}

fn write_distances(numbers: &[u64], out: &mut Vec<u8>) {
    let least = least(numbers);
    let width = (u64::BITS - spread(numbers).leading_zeros()).div_ceil(u8::BITS);
    out.push(width as u8);
    write_varint(least, out);
    for byte in 0..width {
        out.extend(numbers.iter().map(|number| ((number - least) >> (byte * u8::BITS)) as u8));
    }
}

/// Fills `numbers` from a list of that length.
pub(super) fn read_list(input: &mut &[u8], numbers: &mut [u64]) -> Option<()> {
    let Some(rest) = input.strip_prefix(&[DIFFERENCES]) else { return read_distances(input, numbers) };
    *input = rest;
    let (first, others) = numbers.split_first_mut()?;
    *first = read_varint(input)?;
    read_distances(input, others)?;
    let mut previous = *first;
    for number in others {
        previous = previous.wrapping_add(*number >> 1 ^ (*number & 1).wrapping_neg());
        *number = previous;
    }
    Some(())
}

fn read_distances(input: &mut &[u8], numbers: &mut [u64]) -> Option<()> {
    let width = input.split_off_first().filter(|width| usize::from(**width) <= size_of::<u64>())?;
    numbers.fill(read_varint(input)?);
    for byte in 0..u32::from(*width) {
        let parts = input.split_off(..numbers.len())?;
        for (number, part) in numbers.iter_mut().zip(parts) {
            *number = number.wrapping_add(u64::from(*part) << (byte * u8::BITS));
        }
    }
    Some(())
}
