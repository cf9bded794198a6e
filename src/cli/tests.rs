use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use clap::{CommandFactory, Parser};

use super::Cli;
use super::table::{Align, Cell, Table};
use starling_admin::client::KeyName;

fn parse(words: &[&str]) -> Result<Cli, clap::Error> {
    Cli::try_parse_from([&["starling"], words].concat())
}

#[test]
fn the_command_line_is_well_formed() {
    Cli::command().debug_assert();
}

#[test]
fn commands_of_the_contract_parse() {
    for words in [
        "server --config f --id a --http h --peer p --advertise-http h --advertise-peer p \
         --data-dir d --zone z --join a:1,b:2 --auto-join --auth enforce",
        "dev --nodes 5 --base-port 9000 --data-dir d --fresh",
        "get b k --consistency one --node http://h:1 --json",
        "put b k v --consistency any --context none",
        "put b k v --consistency QUORUM",
        "bench read --r Quorum --w all --consistency 2",
        "put b k -",
        "put b k",
        "put b k -5",
        "delete b k --context t",
        "put b k v --if-match abc.j --show-etag",
        "delete b k --if-none-match *",
        "get b k --show-etag",
        "list b",
        "list b ada/ --start ada/1 --end ada/2 --reverse --limit 5 --long",
        "list b --json --consistency one",
        "export b",
        "export b f --prefix ada/ --fresh",
        "import b f --jobs 4 --consistency all",
        "import b f.csv --key id --fresh",
        "bucket set b --group-by /",
        "bucket list --json",
        "bucket list --all",
        "bucket clear b --yes",
        "export b f --format csv",
        "import b f --keep-newer",
        "backup create s3://b/p --partial --only a --jobs 2 --json",
        "backup restore d name --bucket b --as c --without a --work-dir w",
        "backup delete d --keep 3",
        "bucket get b",
        "bucket set b --n 2 --r one --w 2 --resolve lww --sloppy true",
        "bucket reset b --json",
        "token create ci --rights read,write --buckets carts,logs-* --expires 90d --json",
        "token create ada --rights admin --certificate ada",
        "token list --json",
        "token revoke 00000000000000ab",
        "top --limit 20 --once",
        "log",
        "log info,starling=debug --json",
        "log --reset",
        "cluster status --json",
        "cluster status --check --json",
        "cluster wait",
        "cluster wait a --timeout 30s",
        "cluster acknowledge a",
        "cluster ring --n 3",
        "cluster explain b k",
        "cluster plan --join a=h:1 --join b --leave c --replace d=e --dead d --weight f=2.5 --zone f=z",
        "cluster apply --leave a --accept-loss --yes --wait",
        "cluster abort",
        "cluster recover --survivors a,b --lost c --yes",
        "bench",
        "bench ycsb-a --node http://a:1,http://b:2 --rate 100.5 --value-bytes 1-9 --verify",
        "bench read --r 1 --count 10 --no-load --save a --chart b --histograms c --json",
        "bench --compare a b",
        "check-config f",
        "server --invitation -",
        "cluster invite node-4 --node https://h:1 --ca a --token-file t",
        "cluster status --client-certificate c --client-key k",
        "cert init --dir d --days 30 --force",
        "cert node a --address db-1.internal,10.0.0.1",
        "cert client app",
        "cert revoke 3f9a07c2 --node https://h:1 --ca a",
    ] {
        let words: Vec<&str> = words.split_whitespace().collect();
        assert!(parse(&words).is_ok(), "{words:?}: {:?}", parse(&words).err());
    }
}

#[test]
fn commands_of_indexes_parse() {
    for words in [
        "find b i",
        "find b i paid -5 --start -1.5 --end 7 --reverse --limit 5 --long",
        "find b i --prefix 2026- --json",
        "index create b i /a /b --unique --json",
        "index drop b i",
        "index list b --json",
    ] {
        let words: Vec<&str> = words.split_whitespace().collect();
        assert!(parse(&words).is_ok(), "{words:?}: {:?}", parse(&words).err());
    }
}

#[test]
fn wrong_use_ends_with_2() {
    for words in [
        "",
        "frobnicate",
        "get b",
        "get b k --consistency any",
        "put b k v --consistency most",
        "list",
        "list b --long --json",
        "list b --limit 0",
        "find b",
        "find b i --consistency one",
        "find b i --prefix a --start b",
        "index create b i",
        "index drop b a/b",
        "backup restore d --as c",
        "backup delete d",
        "backup delete d --keep 0",
        "backup delete d name --keep 1",
        "import b f --jobs 0",
        "bucket set b --group-by 123456789",
        "bucket set b",
        "bucket set b --r most",
        "bucket set b --w 0",
        "bucket set b --resolve last",
        "bucket get -b",
        "cluster apply --leave a/b",
        "site add nyc",
        "site add none --url h:1",
        "bucket set b --sites none,nyc",
        "bucket set b --n 2 --no-wait",
        "dev --nodes 0",
        "dev --base-port 70000",
        "cluster recover",
        "bench --keys 0",
        "bench --connections 0",
        "bench --reads 101",
        "bench --consistency any",
        "bench --count 5 --duration 5",
        "bench --compare a",
        "cert node a --days 0",
        "cluster status --client-certificate c",
    ] {
        let words: Vec<&str> = words.split_whitespace().collect();
        let error = parse(&words).expect_err("wrong use");
        assert_eq!(error.exit_code(), 2, "{words:?}: {error}");
    }
    assert_eq!(parse(&["--version"]).expect_err("stops").exit_code(), 0);
}

#[test]
fn keys_of_any_bytes_give_paths_that_survive_normalization() {
    for (key, path) in [
        (b"plain-key_1.~".as_slice(), "/v1/kv/b/plain-key_1.~"),
        (b"a/b/c", "/v1/kv/b/a/b/c"),
        (b"a/b//c", "/v1/kv64/b/YS9iLy9j"),
        (b"a/../b", "/v1/kv64/b/YS8uLi9i"),
        (b"..", "/v1/kv64/b/Li4"),
        (b".", "/v1/kv64/b/Lg"),
        (b"a+b c?d#e%f", "/v1/kv/b/a%2Bb%20c%3Fd%23e%25f"),
        (b"\xff\x01", "/v1/kv/b/%FF%01"),
    ] {
        let name = KeyName::parse("b", OsStr::from_bytes(key)).expect("a key");
        assert_eq!(name.path("kv"), path);
    }
    assert!(KeyName::parse("b", OsStr::new("")).is_err());
    assert!(KeyName::parse("-b", OsStr::new("k")).is_err());
}

#[test]
fn columns_are_aligned_whatever_their_colour() {
    let mut table = Table::new([("NODE", Align::Left), ("N", Align::Right), ("X", Align::Left)]);
    table.push([Cell::coloured("a", Some(32)), "1".into(), "end".into()]);
    table.push(["longer".into(), "1024".into(), Cell::from("")]);
    let expected = "NODE       N  X\n\x1b[32ma\x1b[0m          1  end\nlonger  1024\n";
    assert_eq!(table.render(), expected);
}
