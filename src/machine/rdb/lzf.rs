//! Decompresses LZF. The decoder of `lzf_rust` copies a repeated pattern byte by byte, which takes several times as long as in Redis.

/// Fills `out`. `None` if the input is malformed or stands for another number of bytes.
pub(crate) fn decompress(mut input: &[u8], out: &mut [u8]) -> Option<()> {
    let mut at = 0;
    while let Some(&first) = input.split_off_first() {
        let (code, low) = (usize::from(first >> 5), usize::from(first & 31));
        if code == 0 {
            out.get_mut(at..=at + low)?
                .copy_from_slice(input.split_off(..=low)?);
            at += low + 1;
            continue;
        }
        let mut next = || input.split_off_first().copied().map(usize::from);
        let end = at + 2 + code + if code == 7 { next()? } else { 0 };
        let from = at.checked_sub((low << 8 | next()?) + 1)?;
        let out = out.get_mut(..end)?;
        // If the source reaches into the copy, each step doubles the pattern.
        while at < end {
            let len = (at - from).min(end - at);
            out.copy_within(from..from + len, at);
            at += len;
        }
    }
    (at == out.len()).then_some(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_agrees_with_the_library_also_on_damaged_input(
            runs in prop::collection::vec((prop::collection::vec(any::<u8>(), 1..40), 1..60_usize), 1..6),
            (at, flipped) in any::<(usize, u8)>(),
        ) {
            let text: Vec<u8> = runs.iter().flat_map(|(pattern, times)| pattern.repeat(*times)).collect();
            let mut packed = vec![0; 2 * text.len() + 16];
            let len = lzf_rust::compress(&text, &mut packed).expect("there is space");
            let mut damaged = packed[..len].to_vec();
            damaged[at % len] ^= flipped;
            for input in [&packed[..len], &packed[..at % len], &damaged[..]] {
                for whole in text.len() - 1..=text.len() + 1 {
                    let mut out = vec![0; whole];
                    let own = decompress(input, &mut out).map(|()| out);
                    prop_assert!(own == lzf_rust::decompress_into_vec(input, whole).ok());
                }
            }
        }
    }
}
