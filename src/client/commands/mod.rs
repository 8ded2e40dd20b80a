//! The commands as methods. Each is described once, with the way to build its request, and becomes a method of every type that can send it.
//! `[cached]` marks those whose replies depend only on what their key holds, so that the client's cache may keep them.

macro_rules! commands {
    // What all clients have.
    ($(
        $(#[$doc:meta])*
        $kind:ident $name:ident $(<$reply:ident>)? ($($arg:ident),*) -> $out:ty { $word:literal $($chain:tt)* } $([$mark:ident])?
    )*) => {
        commands! { @clients $(
            $(#[$doc])* $kind $name $(<$reply>)? ($($arg),*) -> $out { $word $($chain)* } $([$mark])?
        )* }

        /// Commands on keys, as part of a transaction.
        impl crate::Transaction {
            $(commands! { @transaction $kind [$(#[$doc])*] $name [$($reply)?] ($($arg),*) [$out] [$word $($chain)*] })*
        }

        /// Commands on keys, as part of a transaction.
        impl crate::blocking::Transaction {
            $(commands! { @blocking $kind [$(#[$doc])*] $name [$($reply)?] ($($arg),*) [$out] [$word $($chain)*] })*
        }

        commands! { @interactive $(
            $(#[$doc])* $kind $name $(<$reply>)? ($($arg),*) -> $out { $word $($chain)* }
        )* }

        /// Commands that read keys.
        impl crate::Reads {
            $(commands! { @reads $kind [$(#[$doc])*] $name ($($arg),*) [$word $($chain)*] })*
        }
    };

    (@clients $(
        $(#[$doc:meta])*
        $kind:ident $name:ident $(<$reply:ident>)? ($($arg:ident),*) -> $out:ty { $word:literal $($chain:tt)* } $([$mark:ident])?
    )*) => {
        impl crate::Client {
            $(
                $(#[$doc])*
                pub fn $name $(<$reply: crate::FromReply>)? (
                    &self, $($arg: impl crate::ToArgs),*
                ) -> impl Future<Output = crate::error::Result<$out>> + Send {
                    self.call(crate::Request::$kind($word) $($chain)*)
                }
            )*
        }

        impl crate::blocking::Client {
            $(
                $(#[$doc])*
                pub fn $name $(<$reply: crate::FromReply>)? (
                    &self, $($arg: impl crate::ToArgs),*
                ) -> crate::error::Result<$out> {
                    self.call(crate::Request::$kind($word) $($chain)*)
                }
            )*
        }

        /// Kinds, names, and whether replies may be cached.
        pub(super) const NAMES: &[(&str, &str, bool)] = &[$((stringify!($kind), $word, commands!(@is $($mark)?))),*];
    };

    (@interactive $(
        $(#[$doc:meta])*
        $kind:ident $name:ident $(<$reply:ident>)? ($($arg:ident),*) -> $out:ty { $word:literal $($chain:tt)* }
    )*) => {
        /// Commands on keys, between `BEGIN` and `COMMIT`.
        impl crate::Interactive {
            $(commands! { @unless_waiting $kind
                $(#[$doc])*
                pub fn $name $(<$reply: crate::FromReply>)? (
                    &self, $($arg: impl crate::ToArgs),*
                ) -> impl Future<Output = crate::error::Result<$out>> + Send {
                    self.call(crate::Request::$kind($word) $($chain)*)
                }
            })*
        }

        /// Commands on keys, between `BEGIN` and `COMMIT`.
        impl crate::blocking::Interactive {
            $(commands! { @unless_waiting $kind
                $(#[$doc])*
                pub fn $name $(<$reply: crate::FromReply>)? (
                    &self, $($arg: impl crate::ToArgs),*
                ) -> crate::error::Result<$out> {
                    self.call(crate::Request::$kind($word) $($chain)*)
                }
            })*
        }
    };

    (@unless_waiting read $method:item) => { $method };
    (@unless_waiting write $method:item) => { $method };
    (@unless_waiting $kind:ident $method:item) => {};

    (@is cached) => { true };
    (@is) => { false };

    (@transaction read [$(#[$doc:meta])*] $name:ident [$($reply:ident)?] ($($arg:ident),*) [$out:ty] [$word:literal $($chain:tt)*]) => {
        $(#[$doc])*
        pub fn $name $(<$reply: crate::FromReply>)? (
            &mut self, $($arg: impl crate::ToArgs),*
        ) -> impl Future<Output = crate::error::Result<$out>> + Send {
            self.read(crate::Request::read($word) $($chain)*)
        }
    };
    (@transaction write [$(#[$doc:meta])*] $name:ident [$($reply:ident)?] ($($arg:ident),*) [$out:ty] [$word:literal $($chain:tt)*]) => {
        $(#[$doc])*
        ///
        /// Happens when the transaction commits; there is no reply.
        pub fn $name(&mut self, $($arg: impl crate::ToArgs),*) {
            self.write(crate::Request::write($word) $($chain)*);
        }
    };
    // A transaction can't wait for data.
    (@transaction $kind:ident $($rest:tt)*) => {};

    (@blocking read [$(#[$doc:meta])*] $name:ident [$($reply:ident)?] ($($arg:ident),*) [$out:ty] [$word:literal $($chain:tt)*]) => {
        $(#[$doc])*
        pub fn $name $(<$reply: crate::FromReply>)? (
            &mut self, $($arg: impl crate::ToArgs),*
        ) -> crate::error::Result<$out> {
            self.read(crate::Request::read($word) $($chain)*)
        }
    };
    (@blocking $($rest:tt)*) => {
        commands! { @transaction $($rest)* }
    };

    (@reads read [$(#[$doc:meta])*] $name:ident ($($arg:ident),*) [$word:literal $($chain:tt)*]) => {
        $(#[$doc])*
        pub fn $name(self, $($arg: impl crate::ToArgs),*) -> crate::Reads {
            self.read(crate::Request::read($word) $($chain)*)
        }
    };
    (@reads $kind:ident $($rest:tt)*) => {};
}

mod bits;
mod common;
mod geo;
mod hashes;
mod json;
mod keys;
mod lists;
mod scripts;
mod server;
mod sets;
mod streams;
mod strings;
mod zsets;

/// Kinds and names of all commands that have a method, and whether replies may be cached. The tests compare them with the server's.
#[doc(hidden)]
pub const COMMANDS: &[&[(&str, &str, bool)]] = &[
    bits::NAMES,
    common::NAMES,
    geo::NAMES,
    hashes::NAMES,
    json::NAMES,
    keys::NAMES,
    lists::NAMES,
    scripts::NAMES,
    server::NAMES,
    sets::NAMES,
    streams::NAMES,
    strings::NAMES,
    zsets::NAMES,
];
