//! Writes a report as one HTML file that works offline, with the web console's styles and charts.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

macro_rules! console_file {
    ($name:literal) => {
        include_str!(concat!("../../http/console/", $name))
    };
}

const SHARED_STYLES: [&str; 3] = [console_file!("base.css"), console_file!("chart.css"), include_str!("offline.css")];

const SHARED_MODULES: [Module; 5] = [
    Module { name: "chart.js", source: console_file!("chart.js") },
    Module { name: "dom.js", source: console_file!("dom.js") },
    Module { name: "format.js", source: console_file!("format.js") },
    Module { name: "ui.js", source: console_file!("ui.js") },
    Module { name: "offline.js", source: include_str!("offline.js") },
];

/// The browser refuses every request that would leave the file.
const POLICY: &str = "default-src 'none'; script-src data: 'unsafe-inline'; style-src 'unsafe-inline'; \
                      img-src data:; connect-src data:";

/// A JavaScript module. It imports another with single quotes, as in `import { h } from './dom.js'`.
#[derive(Clone, Copy, Debug)]
pub struct Module {
    /// The file name, such as `main.js`.
    pub name: &'static str,
    pub source: &'static str,
}

/// A page that draws itself from its data.
#[derive(Clone, Copy, Debug)]
pub struct Document<'a> {
    pub title: &'a str,
    /// The page's own CSS, which follows the console's `base.css` and `chart.css`.
    pub style: &'a str,
    /// The page's own modules, of which `main.js` runs. They may also import the console's `chart.js`, `dom.js`,
    /// `format.js` and `ui.js`, and `offline.js`, which exports `data` and `show`.
    pub modules: &'a [Module],
    /// JavaScript rounds integers above 2^53, so pass those as strings.
    pub data: &'a Value,
}

impl Document<'_> {
    /// The HTML. Neither the title nor the data can become markup.
    pub fn render(&self) -> String {
        let mut imports = Map::new();
        for module in SHARED_MODULES.iter().chain(self.modules) {
            // A `data:` URL has no folder, so the import map can only resolve bare names.
            let source = module.source.replace(" from './", " from '");
            let named = format!("{source}\n//# sourceURL={}", module.name);
            imports.insert(module.name.to_owned(), data_url("text/javascript", &named).into());
        }
        let import_map = json!({ "imports": imports });
        let title = self.title.replace('&', "&amp;").replace('<', "&lt;");
        let icon = data_url("image/svg+xml", console_file!("icon.svg"));
        let shared_style = SHARED_STYLES.concat();
        let own_style = self.style;
        // Only a `<` can end a script or begin a comment in it, and JSON has one only within strings.
        let data = self.data.to_string().replace('<', "\\u003c");
        format!(
            r#"<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="{POLICY}">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<title>{title}</title>
<link rel="icon" href="{icon}">
<style>
{shared_style}{own_style}</style>
<script type="importmap">{import_map}</script>
<script type="application/json" id="data">{data}</script>
<script type="module">import 'main.js';</script>
</head>
<body>
<div id="app"></div>
<noscript>This page needs JavaScript.</noscript>
</body>
</html>
"#
        )
    }
}

fn data_url(media_type: &str, text: &str) -> String {
    format!("data:{media_type};charset=utf-8;base64,{}", STANDARD.encode(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_the_title_nor_the_data_becomes_markup() {
        let hostile = "</title></script><!--<img src=x>&lt;";
        let data = json!({ hostile: hostile });
        let page = Document { title: hostile, style: "", modules: &[], data: &data }.render();
        assert!(!page.contains("<img") && !page.contains("<!--"));
        assert!(page.contains("<title>&lt;/title>&lt;/script>&lt;!--&lt;img src=x>&amp;lt;</title>"));
        let (_, rest) = page.split_once(r#"id="data">"#).unwrap();
        let (embedded, _) = rest.split_once("</script>").unwrap();
        assert_eq!(serde_json::from_str::<Value>(embedded).unwrap(), data);
    }

    #[test]
    fn the_shared_modules_import_only_each_other() {
        let mut imports = 0;
        for module in SHARED_MODULES {
            for rest in module.source.split(" from './").skip(1) {
                let (name, _) = rest.split_once('\'').unwrap();
                assert!(SHARED_MODULES.iter().any(|other| other.name == name), "{} imports {name}", module.name);
                imports += 1;
            }
        }
        assert!(imports > 0, "the imports are found");
    }
}
