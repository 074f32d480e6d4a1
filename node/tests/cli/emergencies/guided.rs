//! A guided `recover` on the household's replacement for `desk`: it is stopped everywhere, and puts the folders back.

use std::{
    fs,
    io::Write as _,
    path::PathBuf,
    process::{Child, Stdio},
};

use crate::support::{
    agent::polls,
    fleet::put,
    household::{Household, Machine},
    trees::{assert_same_content, put_noise},
    waits::poll_slowly,
};

const FOLDER: &str = "Into which new folder";
const WORDS: &str = "Word 1:";
const LAST_GOOD: &str = "instead of the newest one?";
const IN_PLACE: &str = "Put these folders back where they were?";
const REPLACE: &str = "Replace them with the backup's versions?";
const ACCOUNT: &str = "The account bob does not exist on this machine. Create it?";
const TOO_SMALL: &str = "Restore as much as fits?";
const START: &str = "Start them now?";

/// One run of `recover` at a terminal.
struct Run {
    terminal: Child,
    machine: Machine,
    screen: PathBuf,
}

impl Run {
    /// Runs `recover` after the commands in `before`.
    fn start(home: &Household, before: &str) -> Self {
        let machine = home.machine("spare");
        let screen = home.path("screen");
        let line = format!("{before}\necho $$ >/pid; exec nuthatch recover");
        let mut script = machine.command("script");
        script.args(["--quiet", "--return", "-c", &line, "/dev/null"]).stdin(Stdio::piped());
        let terminal = script.stdout(fs::File::create(&screen).unwrap()).spawn().unwrap();
        Self { terminal, machine, screen }
    }

    fn said(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.screen).unwrap()).replace('\r', "")
    }

    /// Waits for a text. A question that is asked a second time keeps it from appearing.
    #[track_caller]
    fn until(self, text: &str) -> Self {
        assert!(polls().any(|()| self.said().contains(text)), "{text:?} is not in:\n{}", self.said());
        self
    }

    #[track_caller]
    fn answer(self, question: &str, answer: &str) -> Self {
        let mut run = self.until(question);
        writeln!(run.terminal.stdin.as_mut().unwrap(), "{answer}").unwrap();
        run
    }

    #[track_caller]
    fn kill_at(self, text: &str) -> String {
        let run = self.until(text);
        run.machine.sh("kill -KILL $(cat /pid)");
        run.end().1
    }

    #[track_caller]
    fn interrupt_at(self, text: &str) {
        let mut run = self.until(text);
        run.terminal.stdin.as_mut().unwrap().write_all(b"\x03").unwrap();
        let (code, said) = run.end();
        assert_ne!(code, 0, "{said}");
    }

    /// The exit code and the output.
    #[track_caller]
    fn end(mut self) -> (i32, String) {
        let status = polls().find_map(|()| self.terminal.try_wait().unwrap());
        (status.unwrap_or_else(|| panic!("it does not end:\n{}", self.said())).code().unwrap(), self.said())
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if self.terminal.try_wait().unwrap().is_none() {
            self.machine.run("kill -KILL $(cat /pid)");
            let _ = self.terminal.kill();
            let _ = self.terminal.wait();
        }
    }
}

fn recovery_line(home: &Household) -> String {
    home.machine("server").sh("nuthatch token create --recover desk --output /line >/dev/null; cat /line").trim().into()
}

fn assert_screens_name_recover(home: &Household) {
    let spare = home.machine("spare");
    let status = spare.run("nuthatch status").stdout;
    assert!(status.contains("finish the recovery (nuthatch recover)") && !status.contains("node run"), "{status}");
    assert_eq!(spare.run("nuthatch status --json").json()["protected"], false);
    let of_admin = home.machine("server").run("nuthatch status").stdout;
    assert!(of_admin.contains("`nuthatch recover`") && !of_admin.contains("3 of 3"), "{of_admin}");
}

#[test]
#[ignore = "needs root, libfaketime and script"]
fn recovery_after_ransomware_is_stopped_at_each_question_and_stage_and_continues() {
    let mut home = Household::new();
    let desk = home.machine("desk");
    put(&desk.path("/home/ada/.profile"), "Ada's own\n");
    put_noise(&desk.path("/home/ada/letters/scan"), "scan", 300_000);
    home.back_up_jobs("desk");
    home.remember_desk();
    home.pass_days(1);
    home.encrypt_desk();
    home.back_up_jobs("desk");
    poll_slowly(
        || home.machine("server").run("nuthatch status --verbose").stdout,
        |text| text.contains("--compromised"),
    );

    // Ada has the id that Bob had, and the disk has kept a file that the attacker has changed.
    let spare = home.install("spare", &["eve", "ada"]);
    put(&spare.path("/etc/skel/.profile"), "The default\n");
    put(&spare.path("/home/ada/letters/1.txt"), "Encrypted\n");
    spare.sh("cp /etc/skel/.profile /home/ada; chown -R ada: /home/ada");
    let line = recovery_line(&home);
    let run = || Run::start(&home, "");

    let (code, said) = Run::start(&home, "mkdir /var/lib/nuthatch-orchestrator").end();
    assert!(code == 1 && said.contains("is a backup server"), "{said}");
    spare.sh("rmdir /var/lib/nuthatch-orchestrator");

    run().kill_at("Paste the line");
    run().answer("Paste the line", &line).interrupt_at(FOLDER);
    run().answer(FOLDER, "/home").answer("/home is in use", "/back").kill_at(WORDS);
    run().answer(WORDS, &home.words).interrupt_at("Continue?");
    run().answer(WORDS, &home.words).answer("Continue?", "y").kill_at("This machine is now");
    run().interrupt_at(LAST_GOOD);
    assert_screens_name_recover(&home);
    let preview = run().answer(LAST_GOOD, "y").kill_at(IN_PLACE);
    assert!(
        preview.contains("new account: /home/ada/.profile") && preview.contains("(/home/ada/letters/1.txt)"),
        "{preview}"
    );
    assert_eq!(spare.sh("cat /home/ada/.profile; ls /home"), "The default\nada\neve\n");
    run().answer(IN_PLACE, "y").interrupt_at(REPLACE);
    run().answer(REPLACE, "y").kill_at(ACCOUNT);

    // The disk fills up in the middle of the restore.
    let small_back = "mkdir -p /back; mount -t tmpfs -o size=4k,mode=755 none /back";
    let (code, said) = Run::start(&home, small_back).answer(ACCOUNT, "y").end();
    assert!(code == 3 && said.contains("The recovery is unfinished") && !said.contains("node run"), "{said}");
    assert_screens_name_recover(&home);
    let backup = spare.run("nuthatch backup --job videos");
    assert!(backup.stderr.contains("nuthatch recover"), "{backup:?}");

    // One file is edited before the next run, and another was cut while it was written.
    spare.sh("echo Edited >/home/bob/school/2.txt; cd /home/ada/letters; truncate -s 4096 scan; chmod 1600 scan");
    // The machine's clock is ahead of its file times, by which the edit would be older than the first run.
    spare.sh(r#"sed -i 's/"began":[0-9]*/"began":1/' /var/lib/nuthatch/recovery"#);
    let preview = run().kill_at("Restoring /");
    assert!(preview.contains("edited here (/home/bob/school/2.txt)"), "{preview}");
    run().interrupt_at(START);
    run().kill_at(START);
    let (code, said) = Run::start(&home, "exec nuthatch recover --at yesterday").end();
    assert!(code == 1 && said.contains("has finished with another moment"), "{said}");
    let (code, said) = run().answer(START, "n").end();
    assert!(code == 0 && said.contains("To start scheduled backups"), "{said}");

    assert_eq!(spare.sh("cat /home/bob/school/2.txt /home/ada/letters/1.txt.before-recovery"), "Edited\nEncrypted\n");
    spare
        .sh("mv /back/home/bob/school/2.txt /home/bob/school; rm -r /home/ada/letters/1.txt.before-recovery /home/eve");
    home.assert_desk_restored("spare", "/", &["home"]);
    home.assert_desk_restored("spare", "/back", &["etc"]);
    assert_eq!(spare.sh("stat -c %U /home/ada/work/3.txt /home/bob /home/bob/videos/3.txt"), "ada\nbob\nbob\n");
    assert!(!spare.path("/etc/printcap").exists());
    assert!(!spare.run("nuthatch status").stdout.contains("recover"));
}

#[test]
#[ignore = "needs root, libfaketime and script"]
fn recovery_puts_folders_on_their_own_disk_and_spares_the_new_system() {
    let mut home = Household::new();
    let desk = home.machine("desk");
    put(&desk.path("/settings/hosts"), "The old hosts\n");
    put(&desk.path("/home/ada/notes.db"), "The old database\n");
    put(&desk.path("/home/ada/notes.db-wal"), "Its journal\n");
    put(&desk.path("/home/ada/config/hosts"), "Ada's hosts\n");
    home.machine("server").json("policy set client:desk sources+=/settings");
    home.back_up_jobs("desk");
    let spare = home.install("spare", &["eve", "ada"]);
    put(&spare.path("/home/ada/notes.db"), "The new database\n");
    spare.sh("ln -s /etc /settings; ln -s /etc /home/ada/config");

    let small_home = "mount -t tmpfs -o size=200k,mode=755 none /home";
    let run = Run::start(&home, small_home).answer("Paste the line", &recovery_line(&home)).answer(FOLDER, "");
    let run = run.answer(WORDS, &home.words).answer("Continue?", "y").answer(IN_PLACE, "y").answer(ACCOUNT, "n");
    let run = run.answer("Which account", "nobody-here").answer("There is no account", "eve");
    let said = run.kill_at(TOO_SMALL);
    assert!(said.contains("The disk of /home is too small") && !said.contains("/recovered is too small"), "{said}");
    assert_eq!(Run::start(&home, small_home).answer(TOO_SMALL, "n").end().0, 1);
    assert!(!spare.path("/recovered").exists());

    // The new folder's disk has no space for the homes.
    let small_root = "mkdir /small; mount -t tmpfs -o size=200k,mode=755 none /small";
    let copied = format!("{small_root}; echo $$ >/pid; nuthatch recover && cp -a /small/back /back; exit");
    let run = Run::start(&home, &copied).answer("In which folder should it continue? [/recovered]", "/");
    let run = run.answer("That would mix the old system", "/small/back");
    let (code, said) = run.answer(IN_PLACE, "y").answer(START, "n").end();
    assert!(code == 0 && said.contains("/settings cannot be put back") && !said.contains("too small"), "{said}");
    assert!(said.contains(" files to /home") && !said.contains("UTC: 0 files"), "{said}");
    assert_eq!(said.matches("Ownership was restored by name").count(), 1, "{said}");

    assert_same_content(&desk.path("/home/bob"), &spare.path("/home/bob"));
    assert_eq!(spare.sh("stat -c %U:%G /home/bob/school/1.txt /home/ada/work/1.txt"), "eve:eve\nada:ada\n");
    assert_eq!(spare.sh("cat /home/ada/notes.db*"), "The new database\n");
    assert_eq!(spare.sh("cat /back/home/ada/notes.db*"), "The old database\nIts journal\n");
    assert_eq!(spare.sh("cat /back/settings/hosts /back/home/ada/config/hosts"), "The old hosts\nAda's hosts\n");
    assert!(!spare.path("/etc/hosts").exists() && !spare.path("/etc/printcap").exists());
}
