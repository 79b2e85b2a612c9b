//! Records the README's animation from a running page, and prints it as SVG. It needs Chromium.
//!
//! `cargo run -p synod-lab --example animation URL > docs/images/election.svg`

use synod_testkit::browser::Browser;

fn main() -> Result<(), &'static str> {
    let url =
        std::env::args().nth(1).ok_or("The address is missing. Pass the one that `synod lab` prints.")?;
    let browser = Browser::start();
    let mut page = browser.page(820, 590);
    page.prefer("prefers-color-scheme", "light");
    page.open(&format!("{url}#figure/election"));
    page.wait_for("the figure", "document.querySelector('.figure[data-opened]')");
    let image = page.evaluate(include_str!("animation.js"));
    page.assert_clean();
    println!("{}", image.as_str().ok_or("The page returned no image.")?);
    Ok(())
}
