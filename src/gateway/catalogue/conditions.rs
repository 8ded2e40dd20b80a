//! The syntax of the conditions of `EXEC`, which is that of Valkey 9.2: any number of `IFEQ key value`, `IFNE key value`, `NX key` and
//! `XX key`.

use bytes::Bytes;

use quorate_machine::commands::SetCondition;

/// Each condition, with the index of its key in `args`. `None` if they are malformed.
pub(crate) fn parse(args: &[Bytes]) -> Option<Vec<(usize, SetCondition)>> {
    let (mut all, mut rest) = (Vec::new(), args);
    while let Some((word, behind)) = rest.split_first() {
        let (key_at, is) = (args.len() - behind.len(), |name: &[u8]| {
            word.eq_ignore_ascii_case(name)
        });
        let wanted;
        (wanted, rest) = match behind {
            [_, value, rest @ ..] if is(b"ifeq") => (SetCondition::IfEqual(value.clone().into()), rest),
            [_, value, rest @ ..] if is(b"ifne") => (SetCondition::IfDifferent(value.clone().into()), rest),
            [_, rest @ ..] if is(b"nx") => (SetCondition::IfAbsent, rest),
            [_, rest @ ..] if is(b"xx") => (SetCondition::IfPresent, rest),
            _ => return None,
        };
        all.push((key_at, wanted));
    }
    Some(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_values_may_look_like_options() {
        let places = |text: &'static str| {
            let args: Vec<Bytes> = text.split_whitespace().map(Bytes::from).collect();
            Some(parse(&args)?.into_iter().map(|(at, _)| at).collect::<Vec<_>>())
        };
        assert_eq!(places(""), Some(vec![]));
        assert_eq!(
            places("nx XX IFEQ NX xx IfNe a ifeq XX b"),
            Some(vec![1, 3, 6, 9])
        );
        for malformed in ["NX", "IFEQ a", "NX a b", "IFDEQ a 0123456789abcdef"] {
            assert_eq!(places(malformed), None, "{malformed}");
        }
    }
}
