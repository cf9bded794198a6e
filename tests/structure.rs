//! The source keeps to sizes that a reader can hold in mind: counted here, so that nobody has to watch them.
//!
//! Only what ships is counted: `#[cfg(test)]` is left out, except for the length of files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{
    Attribute, Expr, ExprCall, ExprMethodCall, Fields, ImplItem, ItemEnum, ItemFn, ItemImpl,
    ItemMod, ItemStruct, ItemTrait, Member, Type, UseName,
};

const MOST_LINES_OF_A_FILE: usize = 800;
const MOST_LINES_OF_A_FUNCTION: usize = 70;
const MOST_METHODS_OF_A_BLOCK: usize = 40;
const MOST_FILES_IN_A_CIRCLE: usize = 4;

/// Functions that only list things.
const LISTS: [&str; 1] = ["telemetry/metrics.rs: register"];

/// Types that may have more methods: `Metrics` is a list of what is counted.
const LARGE_TYPES: [&str; 1] = ["Metrics"];

/// What one file of the source has.
struct Source {
    name: String,
    lines: usize,
    syntax: syn::File,
}

fn read_all(dir: &Path, root: &Path, found: &mut Vec<Source>) {
    let entries = fs::read_dir(dir).expect("readable");
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.expect("readable").path()).collect();
    paths.sort();
    for path in paths {
        if path.is_dir() {
            read_all(&path, root, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).expect("readable");
            found.push(Source {
                name: path.strip_prefix(root).expect("below it").display().to_string(),
                lines: text.lines().count(),
                syntax: syn::parse_file(&text).expect("it compiles"),
            });
        }
    }
}

fn sources() -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut found = Vec::new();
    read_all(&root, &root, &mut found);
    found
}

/// Whether a file holds tests alone.
fn is_tests(name: &str) -> bool {
    name.split('/').any(|part| part == "tests" || part == "tests.rs")
}

fn is_for_tests(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| {
        let text = match &attribute.meta {
            syn::Meta::List(list) => list.tokens.to_string(),
            _ => String::new(),
        };
        attribute.path().is_ident("cfg") && text.split(' ').any(|word| word == "test")
    })
}

/// The last name of a type, without references and shared pointers around it.
fn name_of(of: &Type) -> Option<String> {
    match of {
        Type::Reference(reference) => name_of(&reference.elem),
        Type::Path(path) => {
            let last = path.path.segments.last()?;
            if let syn::PathArguments::AngleBracketed(inner) = &last.arguments
                && ["Arc", "Box"].iter().any(|pointer| last.ident == pointer)
                && let Some(syn::GenericArgument::Type(inner)) = inner.args.first()
            {
                return name_of(inner);
            }
            Some(last.ident.to_string())
        }
        _ => None,
    }
}

/// Where types are defined, by their names.
#[derive(Default)]
struct Types {
    file: String,
    files: BTreeMap<String, BTreeSet<String>>,
}

impl Types {
    fn note(&mut self, name: &syn::Ident) {
        self.files.entry(name.to_string()).or_default().insert(self.file.clone());
    }

    /// The type that a name means in a file: of several, the one that is defined nearest to it.
    fn meant(&self, name: &str, file: &str) -> Option<Known> {
        let common = |other: &str| {
            let same = other.split('/').zip(file.split('/')).take_while(|(one, two)| one == two);
            same.count()
        };
        let nearest = self.files.get(name)?.iter().max_by_key(|other| common(other.as_str()))?;
        Some(Known { name: name.to_owned(), file: nearest.clone() })
    }
}

impl Visit<'_> for Types {
    fn visit_item_mod(&mut self, item: &ItemMod) {
        if !is_for_tests(&item.attrs) {
            visit::visit_item_mod(self, item);
        }
    }

    fn visit_item_struct(&mut self, item: &ItemStruct) {
        self.note(&item.ident);
    }

    fn visit_item_enum(&mut self, item: &ItemEnum) {
        self.note(&item.ident);
    }

    fn visit_item_trait(&mut self, item: &ItemTrait) {
        self.note(&item.ident);
    }
}

/// A type of the source.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Known {
    name: String,
    /// Where it is defined.
    file: String,
}

/// All that the source defines.
#[derive(Default)]
struct Defined {
    types: Types,
    file: String,
    /// Where the methods of each type stand.
    methods: BTreeMap<Known, BTreeMap<String, String>>,
    /// The `impl` blocks with too many methods.
    large: Vec<String>,
    /// The type of each field of each type.
    fields: BTreeMap<(Known, String), Known>,
    /// Where functions outside of types stand.
    functions: BTreeMap<String, BTreeSet<String>>,
    long: Vec<String>,
}

impl Defined {
    fn known(&self, of: &Type) -> Option<Known> {
        self.types.meant(&name_of(of)?, &self.file)
    }

    fn measure(&mut self, name: &syn::Ident, whole: proc_macro2::Span) {
        let lines = whole.end().line - whole.start().line + 1;
        let function = format!("{}: {name}", self.file);
        if lines > MOST_LINES_OF_A_FUNCTION && !LISTS.contains(&function.as_str()) {
            self.long.push(format!("{function} has {lines} lines"));
        }
    }
}

impl Visit<'_> for Defined {
    fn visit_item_mod(&mut self, item: &ItemMod) {
        if !is_for_tests(&item.attrs) {
            visit::visit_item_mod(self, item);
        }
    }

    fn visit_item_struct(&mut self, item: &ItemStruct) {
        let Some(this) = self.types.meant(&item.ident.to_string(), &self.file) else { return };
        if let Fields::Named(fields) = &item.fields {
            for field in &fields.named {
                let name = field.ident.as_ref().expect("it is named").to_string();
                if let Some(of) = self.known(&field.ty) {
                    self.fields.insert((this.clone(), name), of);
                }
            }
        }
    }

    fn visit_item_fn(&mut self, item: &ItemFn) {
        if !is_for_tests(&item.attrs) {
            let name = item.sig.ident.to_string();
            self.functions.entry(name).or_default().insert(self.file.clone());
            let whole = item.sig.span().join(item.block.span()).expect("one file");
            self.measure(&item.sig.ident, whole);
        }
    }

    fn visit_item_impl(&mut self, item: &ItemImpl) {
        if is_for_tests(&item.attrs) {
            return;
        }
        let of = self.known(&item.self_ty);
        let mut count = 0;
        for method in &item.items {
            let ImplItem::Fn(method) = method else { continue };
            if is_for_tests(&method.attrs) {
                continue;
            }
            let whole = method.sig.span().join(method.block.span()).expect("one file");
            self.measure(&method.sig.ident, whole);
            if let Some(of) = of.as_ref().filter(|_| item.trait_.is_none()) {
                let methods = self.methods.entry(of.clone()).or_default();
                methods.insert(method.sig.ident.to_string(), self.file.clone());
                count += 1;
            }
        }
        if let Some(of) = of.filter(|of| !LARGE_TYPES.contains(&of.name.as_str()))
            && count > MOST_METHODS_OF_A_BLOCK
        {
            self.large.push(format!("{}: a block of {} has {count} methods", self.file, of.name));
        }
    }
}

/// Which files the functions of a file call.
struct Calls<'a> {
    defined: &'a Defined,
    file: &'a str,
    /// Whose methods are being read.
    within: Option<Known>,
    /// What the file imports.
    imported: BTreeSet<String>,
    called: BTreeSet<String>,
}

impl Calls<'_> {
    /// The type of what a method is called on, where fields lead to it.
    fn type_of(&self, receiver: &Expr) -> Option<Known> {
        match receiver {
            Expr::Path(path) if path.path.is_ident("self") => self.within.clone(),
            Expr::Reference(reference) => self.type_of(&reference.expr),
            Expr::Paren(inner) => self.type_of(&inner.expr),
            Expr::Field(field) => {
                let Member::Named(name) = &field.member else { return None };
                let of = self.type_of(&field.base)?;
                self.defined.fields.get(&(of, name.to_string())).cloned()
            }
            // A variable often has the name of the field that it was taken from.
            Expr::Path(path) => {
                let field = (self.within.clone()?, path.path.get_ident()?.to_string());
                self.defined.fields.get(&field).cloned()
            }
            _ => None,
        }
    }

    fn note(&mut self, of: Option<Known>, method: &str) {
        let methods = of.and_then(|of| self.defined.methods.get(&of));
        self.called.extend(methods.and_then(|methods| methods.get(method)).cloned());
    }
}

impl Visit<'_> for Calls<'_> {
    fn visit_item_mod(&mut self, item: &ItemMod) {
        if !is_for_tests(&item.attrs) {
            visit::visit_item_mod(self, item);
        }
    }

    fn visit_item_impl(&mut self, item: &ItemImpl) {
        if !is_for_tests(&item.attrs) {
            let of = name_of(&item.self_ty);
            self.within = of.and_then(|of| self.defined.types.meant(&of, self.file));
            visit::visit_item_impl(self, item);
            self.within = None;
        }
    }

    fn visit_use_name(&mut self, name: &UseName) {
        self.imported.insert(name.ident.to_string());
    }

    fn visit_expr_method_call(&mut self, call: &ExprMethodCall) {
        self.note(self.type_of(&call.receiver), &call.method.to_string());
        visit::visit_expr_method_call(self, call);
    }

    fn visit_expr_call(&mut self, call: &ExprCall) {
        if let Expr::Path(path) = &*call.func {
            let names: Vec<String> =
                path.path.segments.iter().map(|segment| segment.ident.to_string()).collect();
            match &names[..] {
                [name] if self.imported.contains(name) => {
                    let files = self.defined.functions.get(name);
                    let files = files.filter(|files| files.len() == 1);
                    self.called.extend(files.into_iter().flatten().cloned());
                }
                [.., of, method] => {
                    let this = self.within.clone().filter(|_| of == "Self");
                    self.note(this.or_else(|| self.defined.types.meant(of, self.file)), method);
                }
                _ => {}
            }
        }
        visit::visit_expr_call(self, call);
    }
}

/// All that can be reached from a file.
fn reached(calls: &BTreeMap<&str, BTreeSet<String>>, from: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut next = vec![from.to_owned()];
    while let Some(file) = next.pop() {
        for called in calls.get(file.as_str()).into_iter().flatten() {
            if found.insert(called.clone()) {
                next.push(called.clone());
            }
        }
    }
    found
}

fn defined(sources: &[Source]) -> Defined {
    let mut defined = Defined::default();
    let shipped = || sources.iter().filter(|source| !is_tests(&source.name));
    for source in shipped() {
        defined.types.file.clone_from(&source.name);
        defined.types.visit_file(&source.syntax);
    }
    for source in shipped() {
        defined.file.clone_from(&source.name);
        defined.visit_file(&source.syntax);
    }
    defined
}

#[test]
fn files_and_functions_are_short() {
    let sources = sources();
    let long = sources.iter().filter(|source| source.lines > MOST_LINES_OF_A_FILE);
    let mut long: Vec<String> =
        long.map(|source| format!("{} has {} lines", source.name, source.lines)).collect();
    long.extend(defined(&sources).long);
    assert!(long.is_empty(), "{}", long.join("\n\n"));
}

#[test]
fn blocks_have_few_methods() {
    let large = defined(&sources()).large;
    assert!(large.is_empty(), "{}", large.join("\n"));
}

#[test]
fn few_files_call_one_another_in_a_circle() {
    let sources = sources();
    let defined = defined(&sources);
    let mut calls = BTreeMap::new();
    for source in sources.iter().filter(|source| !is_tests(&source.name)) {
        let (imported, called) = (BTreeSet::new(), BTreeSet::new());
        let file = &source.name;
        let mut found = Calls { defined: &defined, file, within: None, imported, called };
        found.visit_file(&source.syntax);
        found.called.remove(&source.name);
        calls.insert(source.name.as_str(), found.called);
    }
    let ways: BTreeMap<&str, BTreeSet<String>> =
        calls.keys().map(|file| (*file, reached(&calls, file))).collect();
    let circle = |file: &str| -> BTreeSet<String> {
        ways[file].iter().filter(|other| ways[other.as_str()].contains(file)).cloned().collect()
    };
    let circles: BTreeSet<BTreeSet<String>> = ways.keys().map(|file| circle(file)).collect();
    let long = circles.iter().filter(|circle| circle.len() > MOST_FILES_IN_A_CIRCLE);
    let within = |circle: &BTreeSet<String>, file: &String| {
        let called = calls[file.as_str()].intersection(circle).cloned().collect::<Vec<_>>();
        format!("{file} calls {}", called.join(", "))
    };
    let long = long.map(|circle| {
        let lines: Vec<String> = circle.iter().map(|file| within(circle, file)).collect();
        format!("a circle of {} files:\n{}", circle.len(), lines.join("\n"))
    });
    let long: Vec<String> = long.collect();
    assert!(long.is_empty(), "{}", long.join("\n\n"));
}
