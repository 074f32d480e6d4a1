//! Runs the recipes for a company in order, and checks what they keep, forget and record.

use super::{
    read, root,
    transcripts::{Step, Walk, steps},
};

pub const PAGE: &str = "docs/fleet/company.md";

/// A cluster with a storage and a domain.
pub const CLUSTER: &str = "\
one$ nuthatch node run --config orchestrator.toml
you$ nuthatch cluster init --name firm --orchestrator one=192.0.2.1:7300#code
you$ nuthatch storage add main --endpoint https://s3.example.org --bucket backups --prefix firm \
     --access-key-file access-key --secret-key-file secret-key
you$ nuthatch domain create firm";

/// The state that the page assumes: three machines with a backup each.
const MACHINES: &str = "\
you$ git config --global user.name you && git config --global user.email you@example.org
you$ nuthatch policy set cluster keep_daily=7 schedule=manual overdue=7d verify=manual
you$ nuthatch token create --uses 3 --output token
you$ for machine in laptop desk prod; do mkdir -p ../$machine && cp token ../$machine; done
laptop$ nuthatch enroll --token-file token --name laptop --owner company && nuthatch backup /home/ada
desk$ nuthatch enroll --token-file token --name desk --owner company && nuthatch backup /home/ada
prod$ mkdir shop && echo monday > shop/orders
prod$ nuthatch enroll --token-file token --name prod --owner company && nuthatch backup /srv/shop";

/// The share follows a later backup until the admin ends it.
const WHILE_SHARED: &str = "\
prod$ echo tuesday > shop/orders && nuthatch backup /srv/shop
staging$ nuthatch dump latest:/srv/shop/orders --share-file shop.share
tuesday";

/// The steps that the page only describes.
const AFTERWARDS: &str = "\
staging$ ! nuthatch dump latest:/srv/shop/orders --share-file shop.share
you$ nuthatch client revoke desk --yes && sleep 1
you$ nuthatch report | grep -c ' revoked  *1 ' | grep -x 2
you$ nuthatch snapshot forget --revoked-for 1h --yes
There is nothing left to forget.
you$ nuthatch token create --output next.token
you$ scp next.token successor:
successor$ nuthatch enroll --token-file next.token --name laptop
you$ nuthatch client tag laptop --add legal-hold && nuthatch snapshot forget --revoked-for 1s --yes
Warning: \"laptop\" is the name of a current machine and of a revoked one. This changes the current one. \
To tag the revoked one, give its id.
There is nothing left to forget.
you$ nuthatch token create --output other.token
you$ scp other.token newdesk:
newdesk$ nuthatch enroll --token-file other.token --name desk
you$ rm policies/client/desk.toml && nuthatch policy apply policies --yes && nuthatch snapshot forget --revoked-for 1s --yes
Warning: A fixed keep_within keeps the snapshots of \"desk\" until 2036-01-01.
you$ nuthatch client list --json | jq -e '.clients | map(.snapshots) | sort == [0, 0, 0, 1, 2]'
you$ nuthatch release trust $(nuthatch release key key.json --passphrase-file passphrase --json | jq -r .key) --yes \
     --passphrase-file passphrase
you$ nuthatch audit > audit && cat audit
you$ grep 'signs may run as root on machines that accept upgrades; .* may set hooks and upgrades' audit
you$ grep 'for tag:db, changes the hooks that run as root (now before+=dump-databases; was not set)' audit
you$ grep 'a machine  *backups shared  *whoever has share .* may read backups of prod ' audit
you$ grep -c 'backups shared' audit | grep -x 1 && grep 'share ended' audit && ! grep shop audit";

/// The id of the only share, which the page cannot know.
const SHARE_ID: &str = "$(nuthatch client show prod --json | jq -r '.shares[0].id')";

/// Types a transcript. `adapt` turns a command into the one that works in the test.
pub fn follow(walk: &mut Walk, page: &str, adapt: impl Fn(&str) -> String) {
    for mut step in steps(page) {
        if let Step::Type { command, .. } = &mut step {
            *command = adapt(command);
        }
        walk.take(&step);
    }
}

pub fn console(lines: &str) -> String {
    format!("```console\n{lines}\n```\n")
}

#[test]
#[ignore = "needs git and jq"]
fn recipes_for_a_company_work_as_printed() {
    let page = read(&root().join(PAGE));
    let (sharing, ending) = page.split_once("The staging machine does not have to be enrolled.").unwrap();
    let [cluster, machines, while_shared, afterwards] = [CLUSTER, MACHINES, WHILE_SHARED, AFTERWARDS].map(console);
    let story: [&str; 6] = [&cluster, &machines, sharing, &while_shared, ending, &afterwards];

    let mut walk = Walk::new();
    follow(&mut walk, &story.concat(), |command| {
        let command = command.replace("/srv/shop", "${HOME%/*}/prod/shop").replace("5be1c0de", SHARE_ID);
        command.replace("nuthatch client show", "TZ=UTC nuthatch client show")
    });
    assert_eq!(read(&walk.home("staging").join("shop/orders")), "monday\n");
}
