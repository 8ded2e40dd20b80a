//! The narrow floats in which Redis 8.8 can store arrays of numbers. Here a number only gets the digits that Redis shows for it.

use half::{bf16, f16};

#[derive(Debug, Clone, Copy)]
pub(crate) enum Precision {
    BF16,
    F16,
    F32,
    F64,
}

impl Precision {
    /// Infinite if the number is out of range. The conversions in software are the same on all processors.
    pub(crate) fn round(self, number: f64) -> f64 {
        match self {
            Precision::BF16 => shortest(number, |it| bf16::from_f64_const(it).to_f64_const()),
            Precision::F16 => shortest(number, |it| f16::from_f64_const(it).to_f64_const()),
            Precision::F32 => ryu::Buffer::new().format(number as f32).parse().unwrap_or(number),
            Precision::F64 => number,
        }
    }
}

/// Whole numbers keep all digits. Others get the fewest that are narrowed to the same float.
fn shortest(number: f64, narrow: fn(f64) -> f64) -> f64 {
    let exact = narrow(number);
    if exact.fract() == 0.0 {
        return exact;
    }
    let mut rounded = (0..5).filter_map(|digits| format!("{exact:.digits$e}").parse().ok());
    rounded
        .find(|it| narrow(*it).to_bits() == exact.to_bits())
        .unwrap_or(exact)
}
