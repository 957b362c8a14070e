//! The texts of `--help` for the commands that set up a member.

pub(super) const INIT: &str = "\
kvd init: start the first member of a cluster

Usage: kvd init [--address HOST[:PORT]] [--foreground] [--token-file FILE]
                [--ca-cert FILE --ca-key FILE] [--peers HOST[:PORT],...] [options of kvd]

Makes a CA, certificates and a config file, starts the member, and prints the command for each further
machine. If this machine has a member already, its data, IDs and other settings stay. After a change
of this machine's address, kvd init writes the new one into the settings and the member list.

Options:
  --address <host[:port]>
      Address at which clients reach this member. The peer port is the client port plus one. Default:
      this machine's network address, and port 2379.
  --foreground
      Run the member in this process, not as kvd.service. The default without systemd.
  --token-file <file>
      Write the token to this file instead of printing it.
  --ca-cert <file>, --ca-key <file>
      Use this CA instead of a new one, so that clients keep their certificates. Each member gets a copy
      of its key.
  --peers <host[:port],...>
      The addresses of all members. Use this if most of them have changed at once, or, with --ca-cert,
      to adopt a cluster that was set up by hand. Run the same command on each machine. This needs no
      quorum, and loses no data.
  --arbiter
      As for kvd join.
  --name <text>
      Name of the member. Default: the name of this machine.
  --data-dir <dir>
      Default: /var/lib/kvd for root, else ./NAME.kvd.
Any other option of kvd --help is written to the config file.

Examples:
  sudo kvd init
      The first of three machines.
  sudo kvd init --peers 192.168.1.11,192.168.1.12,192.168.1.13
      On each of three machines, after a new router has given them these addresses.
  sudo kvd init --ca-cert ca.crt --ca-key ca.key --peers pi1,pi2,pi3
      On each machine of a cluster that came from etcd.
  kvd init --foreground --name a --address 127.0.0.1:2379 --data-dir a --token-file token
      The first of three members on one machine; see kvd join --help.
";

pub(super) const JOIN: &str = "\
kvd join: add this machine to a cluster

Usage: kvd join HOST[:PORT] (--token TOKEN | --token-file FILE) [--address HOST[:PORT]]
                [--arbiter | --standby] [--yes] [--foreground] [options of kvd]

Asks the member at HOST to add this machine, writes certificates and a config file, and starts the
member. It becomes a voter when it has caught up. kvd init, kvctl member token create and kvctl member
replace print the whole command.

If this machine has the data of another cluster, kvd join asks before it stops that member and moves
the data to before-join-N in the data directory. The machine keeps its settings.

Options:
  --token <token>
      Proves that this machine may join, and identifies the cluster.
  --token-file <file>
      Read the token from this file.
  --address <host[:port]>
      Address at which clients reach this member. The peer port is the client port plus one. Default:
      the address from which this machine reaches HOST, and port 2379.
  --arbiter
      The member stores all data and votes, but transfers leadership whenever it wins an election. Use
      it for a third machine that is slow or far away. Short for --leader-priority=-1.
  --standby
      The member stores all data but never votes. Use it for a live copy at another site, which kvd
      recover can turn into a cluster. A cluster can have 4 standbys. By default, a replacement takes
      the role of the old member, and a standby that joins again stays one; --standby=false makes a
      voter.
  --yes
      Set the data of another cluster aside without asking.
  --foreground
      Run the member in this process, not as kvd.service. The default without systemd.
  --name <text>
      Name of the member. Default: the name of this machine.
  --data-dir <dir>
      Default: /var/lib/kvd for root, else ./NAME.kvd.
Any other option of kvd --help is written to the config file.

Examples:
  sudo kvd join pi1.local --token K1...
      The second or third of three machines.
  sudo kvd join pi1.local --token K1... --arbiter
      A router or a NAS as the third vote of two Pis.
  kvd join 127.0.0.1 --foreground --name b --address 127.0.0.1:2479 --data-dir b --token-file token
      A further member on the machine of the first.
";

pub(super) const RECOVER: &str = "\
kvd recover: start a new cluster from this machine's data

Usage: kvd recover [--check | --yes] [--identity FILE] [options of kvd init]

Use this when a cluster has lost its quorum for good. Run it on one surviving member or on a standby; it
also works if the WAL is damaged. It prints what the data contains and what may be lost, points to any
member or backup with newer data, and asks. It refuses while the old cluster has a quorum.

The new cluster has a new ID, and its revision advances by 1,000,000,000, so that clients with a cache
notice the change. The old files, the settings, the CA and the clients' certificates are kept. The other
machines then join with the command that is printed. If it is interrupted, run it again.

For kubeadm's pod, or a member that was set up by hand, it replaces the data and prints the next steps.

Options:
  --check
      Only print, so that you can compare machines. The member goes on running.
  --yes
      Do not ask.
  --identity <file>
      File with the age secret key, to look for revoked certificates in encrypted backups.
  --data-dir <directory>
      The data of a member other than kvd.service or kubeadm's pod. If its peers use TLS, also give its
      --config-file or its --peer-* options, so that they can be asked.

Examples:
  sudo kvd recover --check
  sudo kvd recover
  sudo kvd recover --data-dir /var/lib/etcd/default --yes
";

pub(super) const RESTORE: &str = "\
kvd restore: start a new cluster from a backup

Usage: kvd restore DIRECTORY|FILE|s3://BUCKET/PREFIX [--time TIME | --revision N] [--identity FILE]
                   [--list | --check | --output FILE | --yes] [options of kvd init]

Verifies the newest backup in the directory or bucket, replays the archived WAL, and starts this
machine's member on the result. Given a snapshot file, it restores only that file. The member's old data
is moved aside; its settings and its CA stay. The other machines then join again with the command that
is printed. The revision advances by 1,000,000,000, so that clients with a cache, such as Kubernetes,
notice the change.

In a terminal, it first shows what it would replace, and asks. A wrong write or deletion needs no restore:
see kvctl undo.

Certificates from kvctl cert issue stay valid if the CA is kept, and revoked ones stay revoked. For
kubeadm's pod, or a member that was set up by hand, it replaces the data and prints the next steps.

Options:
  --time <time>
      Restore to this point in time, such as 2027-03-01T14:30:05+01:00, \"2027-03-01 14:30\" or
      \"10m ago\". A time without a zone is in UTC, as in the names of the files; in a terminal, it is
      refused unless the machine is on UTC. A time without seconds means the end of that minute, and a date
      alone means the end of that day. If the backups do not reach the time, a warning says how much older
      the data is.
  --revision <number>
      Restore the state of this revision.
  --cluster <id>
      Use the backups of this cluster, if several unrelated ones share the directory. Default: the
      cluster of this machine's member.
  --identity <file>
      File with the age secret key, for encrypted backups.
  --list
      Only print the ranges of time and revisions that can be restored. This needs no member and no key.
  --check
      Only check the settings, the key, the checksums and the free space. The member goes on running.
  --yes
      Do not ask before the member is replaced.
  --max-age <duration>
      Fail if the newest moment that can be restored is older than this. For a scheduled --check.
  --output <file>
      Only write the restored data to a new snapshot file, for kvutl snapshot restore or kvctl undo
      --from-backup. This needs no member.
  --bump-revision
      With --output: raise the file's revision as a restore does, above every revision in the backups.
For S3, the options --backup-s3-* of kvd apply: those of this machine's member, or those given here.

Examples:
  sudo kvd restore /mnt/usb/kvd --list
  sudo kvd restore /mnt/usb/kvd --check --max-age 1h
  sudo kvd restore /mnt/usb/kvd
  sudo kvd restore /mnt/usb/kvd --time 2027-03-01T14:30:05+01:00
  kvd restore /mnt/usb/kvd --revision 48929 --output before.db
  sudo kvd restore s3://backups/kvd --backup-s3-credentials s3.ini --identity key.txt
";

pub(super) const UP: &str = "\
kvd up: run a member in a container, with the same command at every start

Usage: kvd up --address HOST[:PORT] --peers HOST[:PORT],... --ca-cert FILE --ca-key FILE
              [--restore DIRECTORY|FILE|s3://BUCKET/PREFIX [--identity FILE]] [options of kvd]

If the member has data, it starts as usual. Otherwise it joins the cluster of the other machines, or
replaces its old member there after --auto-replace. The machine that comes first alphabetically creates
a new cluster, but only after every address in --peers has confirmed that it has no data. The member
runs in this process, with the options of this command line.

Options:
  --address <host[:port]>
      Address at which clients reach this member. The peer port is the client port plus one. Default
      port: 2379.
  --peers <host[:port],...>
      The --address of each machine. A further name may resolve to several of them.
  --ca-cert <file>, --ca-key <file>
      Certificate and key of the CA, the same on all machines. The key proves that a machine may join.
  --auto-replace <duration>
      Time after which a machine without data replaces its old member. Default: never.
  --restore <place>
      If this machine creates the cluster, restore this backup into it; see kvd restore --help.
  --identity <file>
      File with the age secret key, for encrypted backups.
  --arbiter
      As for kvd join.
  --name <text>
      Name of the member. Default: the name of this machine.
  --data-dir <dir>
      Default: /var/lib/kvd for root, else ./NAME.kvd.

Examples:
  kvd up --address kvd2 --peers kvd1,kvd2,kvd3 --ca-cert ca.crt --ca-key ca.key --auto-replace 30s
      The second of three containers.
";
