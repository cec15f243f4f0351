//! Random numbers for seeds, ports and names.

use rustix::rand::{GetRandomFlags, getrandom};

/// 128 random bits.
///
/// # Errors
/// If the system has no random bytes.
pub fn random() -> std::io::Result<u128> {
    let mut bytes = [0; 16];
    // A request this small is never cut short by the kernel.
    let count = getrandom(&mut bytes, GetRandomFlags::empty())?;
    if count < bytes.len() {
        return Err(std::io::Error::other("the operating system returned too few random bytes"));
    }
    Ok(u128::from_be_bytes(bytes))
}

/// A random seed that is short enough to type.
///
/// # Errors
/// If the system has no random numbers.
pub fn random_seed() -> std::io::Result<u64> {
    Ok(u64::from(random()? as u32))
}
