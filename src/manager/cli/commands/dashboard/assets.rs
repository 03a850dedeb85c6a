//! The page's files, embedded in the program exactly as they are in `page`.

use axum::{Router, http::header::CONTENT_TYPE, response::Redirect, routing::get};

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The path, media type and content of each file.
const FILES: &[(&str, &str, &str)] = &[
    ("", HTML, include_str!("page/index.html")),
    ("icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
    ("style.css", CSS, include_str!("page/style.css")),
    ("main.js", SCRIPT, include_str!("page/main.js")),
    ("api.js", SCRIPT, include_str!("page/api.js")),
    ("charts.js", SCRIPT, include_str!("page/charts.js")),
    ("cluster.js", SCRIPT, include_str!("page/cluster.js")),
    ("dom.js", SCRIPT, include_str!("page/dom.js")),
    ("format.js", SCRIPT, include_str!("page/format.js")),
    ("lists.js", SCRIPT, include_str!("page/lists.js")),
    ("timeline.js", SCRIPT, include_str!("page/timeline.js")),
    ("usage.js", SCRIPT, include_str!("page/usage.js")),
    ("usage.css", CSS, include_str!("page/usage.css")),
    ("vendor/uPlot.iife.min.js", SCRIPT, include_str!("page/vendor/uPlot.iife.min.js")),
    ("vendor/uPlot.min.css", CSS, include_str!("page/vendor/uPlot.min.css")),
    ("vendor/LICENSE", "text/plain; charset=utf-8", include_str!("page/vendor/LICENSE")),
];

/// Serves the files below `root`, which ends with a slash.
pub(super) fn routes(root: &str) -> Router {
    // The page's relative links need the final slash.
    let redirect = Redirect::temporary(root);
    let router = Router::new().route(root.trim_end_matches('/'), get(|| async { redirect }));
    FILES.iter().fold(router, |router, &(path, kind, content)| {
        router.route(
            &format!("{root}{path}"),
            get(move || async move { ([(CONTENT_TYPE, kind)], content) }),
        )
    })
}
