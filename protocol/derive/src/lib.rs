//! The derive macro `Extensible`. Its rules and its tests are in `protocol::codec::extensions`, and only that crate can
//! use it.

use proc_macro::TokenStream;
use quote::quote;
use syn::{Data, DeriveInput, Error, Expr, Field, Ident, LitInt, Token, Type, parse::ParseStream, parse_macro_input};

/// Implements `Serialize` and `Deserialize` for a structure whose last field is `more: Extensions`, and stores each field
/// that has a `#[tag(N)]` as the extension `N`.
///
/// An extension that cannot be decoded fails the decoding of the structure. With `#[extensible(stored)]`, it fails only
/// `check_extensions`, and the field is its default or the value of `#[tag(N, if_malformed = VALUE)]`.
#[proc_macro_derive(Extensible, attributes(tag, extensible, serde))]
pub fn extensible(item: TokenStream) -> TokenStream {
    expand(&parse_macro_input!(item as DeriveInput)).unwrap_or_else(|error| error.to_compile_error().into())
}

/// A field that is stored as an extension.
struct TaggedField<'a> {
    field: &'a Field,
    tag: u32,
    if_malformed: Option<Expr>,
}

impl<'a> TaggedField<'a> {
    fn parse(field: &'a Field) -> syn::Result<Option<Self>> {
        let Some(attribute) = field.attrs.iter().find(|attribute| attribute.path().is_ident("tag")) else {
            return Ok(None);
        };
        attribute.parse_args_with(|input: ParseStream<'_>| {
            let tag = input.parse::<LitInt>()?.base10_parse()?;
            let mut if_malformed = None;
            if input.parse::<Option<Token![,]>>()?.is_some() {
                if input.parse::<Ident>()? != "if_malformed" {
                    return Err(input.error("expected `if_malformed = VALUE`"));
                }
                input.parse::<Token![=]>()?;
                if_malformed = Some(input.parse()?);
            }
            Ok(Some(Self { field, tag, if_malformed }))
        })
    }

    /// The expression that makes this field's `FieldCodec`.
    fn codec(&self) -> impl quote::ToTokens {
        let Self { field: Field { ty, .. }, tag, if_malformed } = self;
        let is_named =
            |name| matches!(ty, Type::Path(ty) if ty.path.segments.last().is_some_and(|last| last.ident == name));
        let constructor = if is_named("Option") {
            quote!(optional)
        } else if is_named("bool") {
            quote!(flag)
        } else {
            quote!(unless_default)
        };
        let if_malformed = if_malformed.iter();
        quote!(FieldCodec::<#ty>::#constructor(#tag) #(.if_malformed(|| #if_malformed))*)
    }
}

fn is_stored(input: &DeriveInput) -> syn::Result<bool> {
    let Some(attribute) = input.attrs.iter().find(|attribute| attribute.path().is_ident("extensible")) else {
        return Ok(false);
    };
    if attribute.parse_args::<Ident>()? != "stored" {
        return Err(Error::new_spanned(attribute, "expected `stored`"));
    }
    Ok(true)
}

/// Splits the fields before `more` into the positional and the tagged ones.
fn split_fields(input: &DeriveInput) -> syn::Result<(Vec<&Field>, Vec<TaggedField<'_>>)> {
    let mut fields: Vec<&Field> = match &input.data {
        Data::Struct(data) => data.fields.iter().collect(),
        Data::Enum(_) | Data::Union(_) => Vec::new(),
    };
    if fields.pop().and_then(|last| last.ident.as_ref()).is_none_or(|name| name != "more") {
        return Err(Error::new_spanned(&input.ident, "expected a structure whose last field is `more: Extensions`"));
    }

    let mut positional = Vec::new();
    let mut tagged: Vec<TaggedField<'_>> = Vec::new();
    for field in fields {
        match TaggedField::parse(field)? {
            None if tagged.is_empty() => positional.push(field),
            None => return Err(Error::new_spanned(field, "a field after a tagged one needs a tag too")),
            Some(next) if tagged.last().is_some_and(|last| last.tag >= next.tag) => {
                return Err(Error::new_spanned(field, "tags must ascend, so that none is used twice"));
            }
            Some(next) => tagged.push(next),
        }
    }
    Ok((positional, tagged))
}

fn expand(input: &DeriveInput) -> syn::Result<TokenStream> {
    let name = &input.ident;
    let (positional, tagged) = split_fields(input)?;
    let types: Vec<_> = positional.iter().map(|field| &field.ty).collect();
    let serde_attributes = |field: &&Field| {
        let attributes = field.attrs.iter().filter(|attribute| attribute.path().is_ident("serde"));
        quote!(#(#attributes)*)
    };
    let attributes: Vec<_> = positional.iter().map(serde_attributes).collect();
    let positional: Vec<_> = positional.iter().map(|field| &field.ident).collect();
    let codecs: Vec<_> = tagged.iter().map(TaggedField::codec).collect();
    let tagged: Vec<_> = tagged.iter().map(|tagged| &tagged.field.ident).collect();
    let check = (!is_stored(input)?).then(|| quote!(value.check_extensions().map_err(serde::de::Error::custom)?;));

    let expanded = quote! {
        const _: () = {
            use crate::codec::{DecodeError, extensions::{Extensions, FieldCodec}};

            impl #name {
                /// All extensions as they are encoded: the tagged fields, and those in `more`.
                pub fn extensions(&self) -> Extensions {
                    let mut extensions = self.more.clone();
                    #(#codecs.put(&self.#tagged, &mut extensions);)*
                    extensions
                }

                /// Fails if the extension of a tagged field could not be decoded.
                pub fn check_extensions(&self) -> Result<(), DecodeError> {
                    #(#codecs.check(stringify!(#name), &self.more)?;)*
                    Ok(())
                }

                /// Moves the known extensions from `more` into their fields.
                fn take_tagged_fields(&mut self) {
                    #(self.#tagged = #codecs.take(&mut self.more);)*
                }
            }

            impl serde::Serialize for #name {
                fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                    serde::Serialize::serialize(&Borrowed { #(#positional: &self.#positional,)* more: self.extensions() }, serializer)
                }
            }

            #[derive(serde::Serialize)]
            #[allow(dead_code, reason = "serde may skip a field")]
            struct Borrowed<'a> {
                #(#attributes #positional: &'a #types,)*
                more: Extensions,
            }

            #[derive(serde::Deserialize)]
            struct Encoded {
                #(#attributes #positional: #types,)*
                more: Extensions,
            }

            impl<'de> serde::Deserialize<'de> for #name {
                fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                    let Encoded { #(#positional,)* more } = serde::Deserialize::deserialize(deserializer)?;
                    let mut value = Self { #(#positional,)* #(#tagged: Default::default(),)* more };
                    value.take_tagged_fields();
                    #check
                    Ok(value)
                }
            }
        };
    };
    Ok(expanded.into())
}
