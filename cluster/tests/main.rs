//! Models of whole groups. They are one binary, which builds faster than several.

mod groups;
mod scenarios;
mod script;
