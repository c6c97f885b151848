//! Records a small library, and checks changed versions of it.

use super::{rustdoc::Api, *};

const RELEASED: &str = "
    pub mod shapes { pub use crate::Point as Dot; }
    #[derive(Clone)] pub struct Point { pub x: u8 }
    pub struct Handle<T>(T, u16);
    impl<T: Copy> Handle<T> { pub const fn get(&self, _: &str) -> &T { &self.0 } }
    pub enum Kind { Plain, Sized(u32) }
    #[non_exhaustive] pub enum Open { First }
    pub trait Store { fn put(&self); }
    #[doc(hidden)] pub async fn hidden(_: i8) {}
";

/// A text of [`RELEASED`], its replacement, and whether the result is compatible.
const CHANGES: [(&str, &str, bool); 17] = [
    ("First", "First, Second", true),
    ("fn put", "fn other(&self) {} fn put", true),
    (
        "pub enum Kind",
        "pub type Kind = Sort; #[doc(hidden)] pub enum Sort",
        true,
    ),
    ("as Dot", "as Spot", false),
    ("#[derive(Clone)]", "", false),
    ("x: u8", "x: Box<u8>", false),
    ("x: u8", "x: u8, pub y: u8", false),
    ("u16", "std::rc::Rc<u16>", false),
    ("T: Copy", "T: Copy + Ord", false),
    ("const fn", "fn", false),
    ("&self, _", "&mut self, _", false),
    ("Plain", "Plain, Other", false),
    ("u32", "u64", false),
    ("First", "Second", false),
    ("fn put", "fn other(&self); fn put", false),
    ("trait Store", "trait Store: Send", false),
    ("i8", "i16", false),
];

#[test]
fn recorded_api_compiles_only_against_compatible_changes() {
    let dir = env::temp_dir().join(format!("ottla-compat-{}", std::process::id()));
    fs::create_dir_all(&dir).unwrap();
    let build = |tool: &str, source: &str, flags: &str| {
        fs::write(dir.join("sample.rs"), source).unwrap();
        let mut command = Command::new(tool);
        command.current_dir(&dir).env("RUSTC_BOOTSTRAP", "1");
        command.args(["sample.rs", "--edition=2024", "--crate-type=lib"]);
        process::run(command.args(flags.split(' '))).unwrap();
    };
    build("rustdoc", RELEASED, record::RUSTDOC_FLAGS);
    let api = Api::read(&[dir.join("doc/sample.json")]).unwrap();
    let lines = record::new_lines(&api, "");
    assert_eq!(record::new_lines(&api, &lines), "");
    fs::write(dir.join("user.rs"), program(&lines)).unwrap();
    let library = [format!("--extern=sample={}/libsample.rmeta", dir.display())];
    for (old, new, is_compatible) in CHANGES {
        build(
            "rustc",
            &RELEASED.replace(old, new),
            "--emit=metadata --cap-lints=allow",
        );
        let output = rustc(&dir.join("user.rs"), &library)
            .current_dir(&dir)
            .output()
            .unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(
            output.status.success(),
            is_compatible,
            "{old} -> {new}: {errors}"
        );
    }
    fs::remove_dir_all(&dir).unwrap();
}
