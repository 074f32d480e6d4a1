//! A recovery kit as a page to be printed: the words, the same as a QR code, and what to do with them.

use protocol::words::KitWords;
use qrcode::{EcLevel, QrCode, render::svg};
use quick_xml::escape::escape;
use zeroize::Zeroizing;

use super::{ABOUT_AUTHORITY, ABOUT_CREDENTIAL, ABOUT_PLACE, ABOUT_RECOVER, ABOUT_RESTORE, Exported, about_earlier};
use crate::error::CliError;

const STYLE: &str = "\
body { font: 12pt/1.5 sans-serif; max-width: 42em; margin: 2em auto; padding: 0 1em; color: #000; background: #fff }
ol { display: grid; grid-template-columns: repeat(3, max-content); column-gap: 3.4em; font: 12pt/2.1 monospace;
  border: 1px solid #000; padding: .6em .5em .6em 2.8em; break-inside: avoid }
svg { width: 5cm; height: 5cm; float: right; margin: 0 0 1em 1em }
pre { font-size: 9.5pt; white-space: pre-wrap; overflow-wrap: anywhere }
.blank { border-bottom: 1px solid #000; height: 2.2em }
@page { margin: 1.5cm }";

/// The page, in HTML.
pub fn page(exported: &Exported) -> Result<String, CliError> {
    let (name, client) = (escape(&exported.client.name), exported.client.client);
    let place = match exported.storage {
        Ok(_) => String::new(),
        Err(_) => format!("<p>{ABOUT_PLACE}</p>\n<div class=\"blank\"></div>\n"),
    };
    let certificates = exported.certificates();
    let authority = match certificates.is_empty() {
        true => String::new(),
        false => format!("<p>{ABOUT_AUTHORITY}</p>\n<pre>{}</pre>\n", certificates.join("\n")),
    };
    let earlier = exported.earlier.iter().map(|kit| Ok(format!("<p>{}:</p>\n{}", about_earlier(kit), words(kit)?)));
    let earlier = earlier.collect::<Result<String, CliError>>()?;
    Ok(format!(
        "<!DOCTYPE html>
<html lang=\"en\">
<meta charset=\"utf-8\">
<title>Recovery kit of {name}</title>
<style>
{STYLE}
</style>
<h1>Recovery kit of {name}</h1>
<p>These words open everything that {name} has backed up with Nuthatch, and will back up. <b>Whoever has them can read
it, and take the machine's place.</b> Keep this page where you keep what is dear to you, and not beside the machine. The words never change; if storage or orchestrators move, print a new page.</p>
{}{earlier}<p>{ABOUT_RECOVER}</p>
<pre>{}</pre>
<p>{ABOUT_RESTORE}</p>
<pre>{}</pre>
{place}<p>{ABOUT_CREDENTIAL} Where it is, or who that is:</p>
<div class=\"blank\"></div>
<div class=\"blank\"></div>
{authority}<p>Client {client}, joined {}. The code has the same fifteen words.</p>
</html>
",
        words(&exported.kit)?,
        escape(exported.recover_command()),
        escape(exported.command()),
        exported.client.at,
    ))
}

/// The words of a kit, and its code.
fn words(kit: &KitWords) -> Result<String, CliError> {
    let words: String = kit.words().iter().map(|word| format!("<li>{word}</li>\n")).collect();
    let text = Zeroizing::new(kit.words().join(" "));
    let code = QrCode::with_error_correction_level(text.as_bytes(), EcLevel::Q);
    let code =
        code.map_err(|error| CliError::new("internal", format!("cannot make a QR code of the words: {error}")))?;
    let drawn = code.render::<svg::Color<'_>>().build();
    // It stands in a page, and not in a file of its own.
    let code = drawn.split_once("?>").map_or(drawn.as_str(), |(_, image)| image);
    Ok(format!("{code}\n<ol>\n{words}</ol>\n"))
}
