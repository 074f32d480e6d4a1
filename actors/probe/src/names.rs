//! A macro for enums that can list and name their variants.

/// Defines a fieldless enum with `ALL`, `name` and `of_name`. Names equal the identifiers, so they are easy to grep.
macro_rules! named {
    ($(#[$about:meta])* $kind:ident { $($(#[doc = $doc:literal])+ $name:ident,)+ }) => {
        $(#[$about])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum $kind {
            $($(#[doc = $doc])+ $name,)+
        }

        impl $kind {
            /// All variants, in declaration order.
            pub const ALL: &[Self] = &[$(Self::$name),+];

            /// The variant's identifier.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)+
                }
            }

            /// Finds a variant by its identifier.
            pub fn of_name(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|one| one.name() == name)
            }
        }
    };
}

pub(crate) use named;
