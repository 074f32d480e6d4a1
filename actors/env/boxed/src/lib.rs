//! The attribute `env::boxed`. Its tests are in `env::future`.
//!
//! `async-trait` gives each argument a lifetime with a bound, and such bounds disable the compiler's cache of `Send`
//! proofs (rust-lang/rust#157595). This attribute uses one lifetime, and also applies outside of traits.

use proc_macro::TokenStream;
use quote::{ToTokens as _, format_ident, quote};
use syn::{
    Block, FnArg, ImplItem, Item, Lifetime, Pat, ReceiverKind, ReturnType, Signature, Stmt, TraitItem, TypeReference,
    parse_macro_input, parse_quote, visit_mut::VisitMut,
};

/// Makes an `async fn`, or each one in a trait or an `impl` block, return an `env::BoxFuture`.
///
/// Callers then neither compile the body again nor prove again that it is `Send`. A call costs one allocation. The
/// future borrows the arguments for the lifetime `'future`, which a type parameter must outlive.
#[proc_macro_attribute]
pub fn boxed(_: TokenStream, item: TokenStream) -> TokenStream {
    let mut item = parse_macro_input!(item as Item);
    match &mut item {
        Item::Fn(function) if function.sig.asyncness.is_some() => {
            box_function(&mut function.sig, Some(&mut function.block));
        }
        Item::Impl(block) => {
            for member in &mut block.items {
                if let ImplItem::Fn(method) = member {
                    box_function(&mut method.sig, Some(&mut method.block));
                }
            }
        }
        Item::Trait(definition) => {
            for member in &mut definition.items {
                if let TraitItem::Fn(method) = member {
                    box_function(&mut method.sig, method.default.as_mut());
                }
            }
        }
        _ => return quote!(compile_error!("put `boxed` on an `async fn`, a trait or an `impl` block");).into(),
    }
    item.into_token_stream().into()
}

/// Rewrites a function if it is `async`.
fn box_function(signature: &mut Signature, body: Option<&mut Block>) {
    if signature.asyncness.take().is_none() {
        return;
    }
    name_borrows(signature);
    let output = match &signature.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => quote!(#output),
    };
    signature.output = parse_quote!(-> ::env::BoxFuture<'future, #output>);

    if let Some(body) = body {
        let bindings = bind_arguments(signature);
        let statements = &body.stmts;
        let future = quote!(::env::future::erase(async move {
            // A block cannot declare its return type, which coercions in the body need.
            if let Some(never) = None::<#output> {
                return never;
            }
            #(#bindings)*
            #(#statements)*
        }));
        // A verbatim expression spares a second parse of the body.
        body.stmts = vec![Stmt::Expr(syn::Expr::Verbatim(future), None)];
    }
}

/// Declares `'future`, and puts it in place of the elided lifetimes.
fn name_borrows(signature: &mut Signature) {
    signature.generics.params.insert(0, parse_quote!('future));
    for input in &mut signature.inputs {
        match input {
            FnArg::Typed(argument) => OuterBorrows.visit_type_mut(&mut argument.ty),
            FnArg::Receiver(receiver) => match &mut receiver.kind {
                ReceiverKind::Reference(_, lifetime @ None, _) => *lifetime = Some(parse_quote!('future)),
                ReceiverKind::Typed(_, receiver_type) => OuterBorrows.visit_type_mut(receiver_type),
                _ => {}
            },
        }
    }
    OuterBorrows.visit_return_type_mut(&mut signature.output);
}

/// Names only the outermost lifetimes. Those behind a reference outlive it anyway, and may be invariant.
struct OuterBorrows;

impl VisitMut for OuterBorrows {
    fn visit_type_reference_mut(&mut self, reference: &mut TypeReference) {
        reference.lifetime.get_or_insert_with(|| parse_quote!('future));
    }

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = parse_quote!('future);
        }
    }

    /// The lifetimes in `Fn(&T)` belong to the callback.
    fn visit_parenthesized_generic_arguments_mut(&mut self, _: &mut syn::ParenthesizedGenericArguments) {}
}

/// Returns statements that move every argument into the future. As in an `async fn`, an unused one, such as a permit,
/// then lives until the future ends.
fn bind_arguments(signature: &mut Signature) -> Vec<Stmt> {
    let mut bindings = Vec::new();
    for (position, input) in signature.inputs.iter_mut().enumerate() {
        let FnArg::Typed(argument) = input else {
            bindings.push(parse_quote!(let _ = &self;));
            continue;
        };
        let pattern = &argument.pat;
        let name = if let Pat::Ident(variable) = &**pattern {
            variable.ident.clone()
        } else {
            let name = format_ident!("argument_{position}");
            bindings.push(parse_quote!(let #name = #name;));
            name
        };
        bindings.push(parse_quote!(let #pattern = #name;));
        *argument.pat = parse_quote!(#name);
    }
    bindings
}
