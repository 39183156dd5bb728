//! Builds Lua 5.1 with the changes in `scripting/lua/determinism.h`.

const HEADER_DIRECTORY: &str = "scripting/lua";

fn main() {
    println!("cargo:rerun-if-changed={HEADER_DIRECTORY}/determinism.h");
    println!("cargo:rerun-if-env-changed=CFLAGS");
    // `lua_src` takes compiler flags only from the environment.
    let given = std::env::var("CFLAGS").unwrap_or_default();
    let flags = format!("{given} -I{HEADER_DIRECTORY} -DLUA_USER_H=<determinism.h>");
    std::env::set_var("CFLAGS", flags);
    let lua = lua_src::Build::new().opt_level("2").build(lua_src::Lua51);
    lua.print_cargo_metadata();
}
