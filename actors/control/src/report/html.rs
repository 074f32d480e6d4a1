//! A report as one HTML document, for a file or a mail. It has no script, and loads nothing.
//!
//! Invariant: every text of the report passes through `escaped`.

use super::{ReportColumn, ReportDocument, ReportTable};

const HEAD: &str = r#"<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<style>
body { max-width: 1200px; margin: 0 auto; padding: 24px 16px; background: #fff; color: #1a2330; }
body { font: 14px/1.5 system-ui, -apple-system, "Segoe UI", Roboto, sans-serif; overflow-wrap: break-word; }
h1 { margin: 0; font-size: 22px; line-height: 1.25; }
h2 { margin: 28px 0 4px; font-size: 16px; break-after: avoid; }
p { margin: 4px 0; }
code { font-size: 12px; }
.muted, th { color: #5b6778; }
.headline { margin: 16px 0; font-size: 18px; }
.figure { display: inline-block; margin: 0 32px 8px 0; color: #5b6778; }
.figure b { display: block; color: #1a2330; font-size: 20px; }
table { width: 100%; border-collapse: collapse; font-variant-numeric: tabular-nums; }
th, td { padding: 6px 16px 6px 0; border-bottom: 1px solid #e1e5eb; text-align: left; vertical-align: top; }
th { font-size: 12px; font-weight: 500; }
tr { break-inside: avoid; }
td.name { min-width: 8em; font-weight: 600; }
td.name, td.prose { overflow-wrap: anywhere; }
td.time { min-width: 8.5em; }
.number { text-align: right; white-space: nowrap; }
.good { color: #1c7350; }
.warning { color: #8a5700; }
.critical { color: #b3302b; }
@media screen and (max-width: 900px) {
  thead { display: none; }
  table, tbody, tr { display: block; }
  tr { padding: 8px 0; border-bottom: 1px solid #e1e5eb; }
  td { display: inline-block; box-sizing: border-box; width: 50%; padding: 2px 8px 2px 0; border: 0; }
  td.number { text-align: left; }
  td.prose { width: 100%; }
  td:empty { display: none; }
  td::before { content: attr(data-label); display: block; color: #5b6778; font-size: 12px; font-weight: 400; }
}
@page { size: landscape; margin: 12mm; }
@media print { body { padding: 0; font-size: 11px; } th, td { padding: 3px 10px 3px 0; } }
</style>
"#;

fn escaped(text: &str) -> String {
    let mut html = String::with_capacity(text.len());
    for char in text.chars() {
        match char {
            '&' => html += "&amp;",
            '<' => html += "&lt;",
            '>' => html += "&gt;",
            '"' => html += "&quot;",
            '\'' => html += "&#39;",
            char => html.push(char),
        }
    }
    html
}

/// Sentences in which backticks mark commands.
fn prose_html(text: &str) -> String {
    let piece = |(index, piece): (usize, &str)| {
        if index % 2 == 0 { escaped(piece) } else { format!("<code>{}</code>", escaped(piece)) }
    };
    text.split('`').enumerate().map(piece).collect()
}

fn table_html(table: &ReportTable) -> String {
    let mut html = format!("<h2>{}</h2>\n", escaped(table.title));
    if !table.rows.is_empty() {
        let heading = |column: &ReportColumn| format!(r#"<th class="{}">{}</th>"#, column.class, escaped(column.label));
        let headings: String = table.columns.iter().map(heading).collect();
        html += &format!("<table>\n<thead><tr>{headings}</tr></thead>\n<tbody>\n");
        for row in &table.rows {
            html += "<tr>";
            for (column, cell) in table.columns.iter().zip(row) {
                let mut text = if column.is_prose() { prose_html(&cell.text) } else { escaped(&cell.text) };
                if let Some(tone) = cell.tone {
                    text = format!(r#"<b class="{}">{text}</b>"#, tone.name());
                }
                html += &format!(r#"<td class="{}" data-label="{}">{text}</td>"#, column.class, escaped(column.label));
            }
            html += "</tr>\n";
        }
        html += "</tbody>\n</table>\n";
    }
    html.extend(table.note.iter().map(|note| format!("<p class=\"muted\">{}</p>\n", prose_html(note))));
    html
}

impl ReportDocument {
    /// The whole report as an HTML document.
    pub fn html(&self) -> String {
        let title = escaped(&self.title);
        let mut html = format!("{HEAD}<title>{title}</title>\n</head>\n<body>\n<h1>{title}</h1>\n");
        html += &format!("<p class=\"muted\">{}</p>\n", escaped(&self.period));
        html += &format!("<p class=\"headline {}\"><b>{}.</b></p>\n", self.tone.name(), escaped(&self.headline));
        for figure in &self.figures {
            html += &format!("<p class=\"figure\">{} <b>{}</b></p>\n", escaped(figure.label), escaped(&figure.value));
        }
        html.extend(self.tables.iter().map(table_html));
        html + &format!("<br>\n<p class=\"muted\">{}</p>\n</body>\n</html>\n", escaped(&self.footnote))
    }
}
