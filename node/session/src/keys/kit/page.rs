//! The printable HTML page of a recovery kit: its words, a QR code of them, and instructions.

use node_host::human;
use protocol::kit_words::KitWords;
use qrcode::{EcLevel, QrCode, render::svg};
use quick_xml::escape::escape;
use zeroize::Zeroizing;

use super::sheet::{
    ABOUT_CA, ABOUT_CREDENTIAL, ABOUT_DIRECTORY, ABOUT_LOCATION, ABOUT_PREVIEW, ABOUT_RECOVER, ABOUT_RESTORE, KitSheet,
    WITHOUT_SERVER, about_earlier_kit,
};
use crate::error::CliError;

pub(super) const STYLE: &str = "\
body { font: 12pt/1.5 sans-serif; max-width: 42em; margin: 2em auto; padding: 0 1em; color: #000; background: #fff }
ol { display: grid; grid-template-columns: repeat(3, max-content); column-gap: 3.4em; font: 12pt/2.1 monospace;
  border: 1px solid #000; padding: .6em .5em .6em 2.8em; break-inside: avoid }
svg { width: 5cm; height: 5cm; float: right; margin: 0 0 1em 1em }
h2 { font-size: 13pt; clear: both; border-top: 1px solid #000; padding-top: .6em }
pre { font-size: 9.5pt; white-space: pre-wrap; overflow-wrap: anywhere }
.blank { border-bottom: 1px solid #000; height: 2.2em }
@page { margin: 1.5cm }";

/// Renders a sheet as HTML.
pub fn page(sheet: &KitSheet) -> Result<String, CliError> {
    let name = escape(&sheet.client.name);
    let body = page_body(sheet)?;
    Ok(format!(
        "<!DOCTYPE html>
<html lang=\"en\">
<meta charset=\"utf-8\">
<title>Nuthatch recovery kit for {name}</title>
<style>
{STYLE}
</style>
{body}</html>
"
    ))
}

/// The content of [`page`], without its styles.
pub fn page_body(sheet: &KitSheet) -> Result<String, CliError> {
    let name = escape(&sheet.client.name);
    let client = sheet.client.client;
    let location = match sheet.storage {
        Ok(_) => String::new(),
        Err(_) => format!("<p>{ABOUT_LOCATION}</p>\n<div class=\"blank\"></div>\n"),
    };
    let certificates = sheet.certificates();
    let ca = if certificates.is_empty() {
        String::new()
    } else {
        format!("<p>{ABOUT_CA}</p>\n<pre>{}</pre>\n", certificates.join("\n"))
    };
    let copies = escape(sheet.copy_instructions());
    let earlier =
        sheet.earlier_kits.iter().map(|kit| Ok(format!("<p>{}:</p>\n{}", about_earlier_kit(kit), words_html(kit)?)));
    let earlier = earlier.collect::<Result<String, CliError>>()?;
    Ok(format!(
        "<h1>Nuthatch recovery kit for {name}</h1>
<p>These fifteen words decrypt all past and future backups of {name}. <b>Anyone who has them can read the backups and
take over the machine's identity.</b> Keep this page in a safe place, away from the machine.</p>
{}{earlier}<p>{ABOUT_RECOVER}</p>
<pre>{}</pre>
<p>{ABOUT_PREVIEW}</p>
<p>The QR code contains the same words. They do not expire, but you should print a new page if the storage or the
orchestrators get new addresses.</p>
<h2>{WITHOUT_SERVER}</h2>
<p>{ABOUT_RESTORE}</p>
<pre>{}</pre>
<p>{ABOUT_DIRECTORY}</p>
{location}<p>{ABOUT_CREDENTIAL} Write down where the credential is kept, or whom to ask:</p>
<div class=\"blank\"></div>
<div class=\"blank\"></div>
{ca}<pre>{copies}</pre>
<p>Client {client}, enrolled {}.</p>
",
        words_html(&sheet.kit)?,
        escape(sheet.recover_command()),
        escape(sheet.restore_command()),
        human::time(sheet.client.at),
    ))
}

/// Renders the words of a kit and their QR code.
///
/// Readers strip the tags, so the lines of `<ol>` and `</ol>` become the blank lines around the words.
pub(super) fn words_html(kit: &KitWords) -> Result<String, CliError> {
    let words: String = kit.words().iter().map(|word| format!("<li>{word}</li>\n")).collect();
    let text = Zeroizing::new(kit.words().join(" "));
    let code = qr_code(&text, EcLevel::Q)?;
    Ok(format!("{code}\n<ol>\n{words}</ol>\n"))
}

/// A QR code as an SVG element.
pub(crate) fn qr_code(text: &str, level: EcLevel) -> Result<String, CliError> {
    let code = QrCode::with_error_correction_level(text.as_bytes(), level);
    let code = code.map_err(|error| CliError::internal(format!("cannot create the QR code: {error}")))?;
    let drawn = code.render::<svg::Color<'_>>().build();
    Ok(drawn.split_once("?>").map_or(drawn.as_str(), |(_, image)| image).to_owned())
}
