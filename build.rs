//! Gives the program the commit that it is built from, as `BUILD_COMMIT`. There is none outside a Git checkout.

use std::path::Path;
use std::process::Command;

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // Otherwise Git would report a repository that merely contains this directory.
    if !Path::new(".git").exists() {
        return;
    }
    for file in ["HEAD", "logs/HEAD"] {
        // Cargo would rebuild every time for a file that is missing.
        let path = git(&["rev-parse", "--git-path", file]).filter(|it| Path::new(it).exists());
        path.inspect(|path| println!("cargo::rerun-if-changed={path}"));
    }
    if let Some(commit) = git(&["rev-parse", "--short=8", "HEAD"]) {
        println!("cargo::rustc-env=BUILD_COMMIT={commit}");
    }
}
