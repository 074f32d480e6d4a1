//! Finds the links and the forms of a page. It reads only the HTML that our templates write.

/// An opening tag with the rest of the page after it.
#[derive(Clone, Copy)]
pub struct Tag<'a> {
    pub name: &'a str,
    attributes: &'a str,
    pub after: &'a str,
}

/// All opening tags. The templates escape `<` and `>` everywhere else.
pub fn tags(html: &str) -> impl Iterator<Item = Tag<'_>> {
    html.match_indices('<').filter_map(|(start, _)| {
        let (inside, after) = html[start + 1..].split_once('>')?;
        let (name, attributes) = inside.split_at(inside.find(char::is_whitespace).unwrap_or(inside.len()));
        Some(Tag { name, attributes, after })
    })
}

pub fn unescape(text: &str) -> String {
    let entities = [("&#34;", "\""), ("&#39;", "'"), ("&#60;", "<"), ("&#62;", ">"), ("&amp;", "&"), ("&#38;", "&")];
    entities.iter().fold(text.to_owned(), |text, (entity, letter)| text.replace(entity, letter))
}

/// The text without its tags.
pub fn text_of(html: &str) -> String {
    let pieces = html.split('<').map(|piece| piece.split_once('>').map_or(piece, |(_, text)| text));
    unescape(&pieces.collect::<String>())
}

impl<'a> Tag<'a> {
    /// An attribute's value, which is empty for one such as `checked`.
    pub fn get(&self, wanted: &str) -> Option<String> {
        // The pieces alternate between names and quoted values.
        let pieces: Vec<&str> = self.attributes.split('"').collect();
        for pair in pieces.chunks(2) {
            for word in pair[0].split_whitespace() {
                if word == wanted {
                    return Some(String::new());
                }
                if word.strip_suffix('=') == Some(wanted) {
                    return pair.get(1).map(|value| unescape(value));
                }
            }
        }
        None
    }

    pub fn has(&self, attribute: &str) -> bool {
        self.get(attribute).is_some()
    }

    pub fn has_class(&self, class: &str) -> bool {
        self.get("class").is_some_and(|classes| classes.split(' ').any(|other| other == class))
    }

    /// The HTML up to the closing tag. The element must not contain one of its own kind.
    pub fn inner(&self) -> &'a str {
        self.after.split(&format!("</{}>", self.name)).next().unwrap()
    }
}

/// The request that one button sends, with the values that a browser would send unless somebody types.
#[derive(Clone, Debug)]
pub struct Submission {
    pub method: String,
    pub action: String,
    pub label: String,
    /// The button's name and value.
    pub button: Option<(String, String)>,
    pub fields: Vec<Field>,
}

#[derive(Clone, Debug)]
pub struct Field {
    pub name: String,
    pub value: String,
    pub is_required: bool,
    /// A value that the field itself suggests.
    pub example: Option<String>,
}

impl Submission {
    pub fn has_field(&self, name: &str) -> bool {
        self.fields.iter().any(|field| field.name == name)
    }

    pub fn set(&mut self, name: &str, value: &str) {
        for field in self.fields.iter_mut().filter(|field| field.name == name) {
            field.value = value.into();
        }
    }
}

/// One submission for each button of each form, and one for a form without a button.
pub fn submissions(html: &str, page_path: &str) -> Vec<Submission> {
    let mut found = Vec::new();
    for form in tags(html).filter(|tag| tag.name == "form") {
        let submits = |tag: &Tag<'_>| tag.name == "button" && tag.get("type").is_none_or(|kind| kind == "submit");
        let mut buttons: Vec<Option<Tag<'_>>> = tags(form.inner()).filter(submits).map(Some).collect();
        if buttons.is_empty() && !form.has("method") {
            buttons.push(None);
        }
        for button in buttons.into_iter().filter(|button| !button.is_some_and(|button| button.has("disabled"))) {
            let of_button = |attribute: &str| button.and_then(|button| button.get(attribute));
            found.push(Submission {
                method: of_button("formmethod").or(form.get("method")).unwrap_or("get".into()).to_uppercase(),
                action: of_button("formaction").or(form.get("action")).unwrap_or(page_path.into()),
                label: button.map(|button| text_of(button.inner()).trim().to_owned()).unwrap_or_default(),
                button: of_button("name").zip(of_button("value")),
                fields: fields(form.inner(), button),
            });
        }
    }
    found
}

fn fields(form: &str, button: Option<Tag<'_>>) -> Vec<Field> {
    // A button with one of these classes is visible only while its radio button is chosen.
    let variant = ["first", "second", "third"].into_iter().find(|class| button.is_some_and(|tag| tag.has_class(class)));
    let is_chosen = |radio: &Tag<'_>| match (variant, radio.get("class")) {
        (Some(variant), Some(class)) if class.starts_with("pick-") => class == format!("pick-{variant}"),
        _ => radio.has("checked"),
    };
    let needs_pinned_row = button.is_some_and(|button| button.get("value").as_deref() == Some("unpin"));

    let mut fields: Vec<Field> = Vec::new();
    for tag in tags(form) {
        let Some(name) = tag.get("name") else { continue };
        let value = match (tag.name, tag.get("type").as_deref()) {
            ("input", Some("radio")) if !is_chosen(&tag) => continue,
            // Of a table's rows, the first that suits the button is ticked.
            ("input", Some("checkbox")) if !tag.has("checked") => {
                let is_pinned = tag.after.split("</tr>").next().unwrap().contains(">Pinned<");
                let is_first = fields.iter().all(|field| field.name != name);
                match tag.get("value") {
                    Some(value) if is_first && is_pinned == needs_pinned_row => value,
                    _ => continue,
                }
            }
            ("input", Some("checkbox")) => tag.get("value").unwrap_or("on".into()),
            ("input", _) => tag.get("value").unwrap_or_default(),
            ("textarea", _) => unescape(tag.inner()),
            ("select", _) => selected_option(tag.inner()),
            _ => continue,
        };
        let example = tag.get("min").or(tag.get("placeholder"));
        fields.push(Field { name, value, is_required: tag.has("required"), example });
    }
    fields
}

fn selected_option(select: &str) -> String {
    let options: Vec<Tag<'_>> = tags(select).filter(|tag| tag.name == "option").collect();
    let chosen = options.iter().find(|option| option.has("selected")).or(options.first());
    chosen.map(|option| option.get("value").unwrap_or_else(|| text_of(option.inner()))).unwrap_or_default()
}
