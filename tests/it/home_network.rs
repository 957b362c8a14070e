//! Faults of a home network: silent name servers, changed addresses, a late router and firewalls.

use harness::has_programs;

use crate::machine::run_on_own_machine;

/// Functions for three members. Member N has the ports 2N79 and 2N80 at the host `$host`.
const THREE_MEMBERS: &str = r#"
scheme=http host=127.0.0.1
run() {
  kvd --name m$1 --data-dir /mnt/m$1 --initial-advertise-peer-urls $scheme://$host:2${1}80 \
    --listen-peer-urls $scheme://0.0.0.0:2${1}80 --listen-client-urls http://127.0.0.1:2${1}79 \
    --advertise-client-urls http://127.0.0.1:2${1}79 "${@:2}" \
    --initial-cluster m1=$scheme://$host:2180,m2=$scheme://$host:2280,m3=$scheme://$host:2380 &>>m$1.log &
  pids[$1]=$!
}
at() { kvctl --endpoints 127.0.0.1:2${1}79 --command-timeout 2s "${@:2}"; }
serves() { { at $1 put key value && at $1 get key; } &>output; }
"#;

#[test]
fn a_cluster_starts_while_its_name_server_is_silent() {
    let script = r#"
host=pi.lan
echo '127.0.0.1 pi.lan' >>/etc/hosts
for n in 1 2 3; do run $n; done
for n in 1 2 3; do eventually serves $n; eventually grep -qs pi.lan /mnt/m$n/member/addresses.json; done
kill -9 "${pids[@]}"; wait

# Queries go out on a link on which nothing answers, and time out long after the test.
ip link add eth0 up type veth peer name eth1; ip link set eth1 up
ip address add 10.0.0.1/24 dev eth0; ip neighbour add 10.0.0.53 lladdr 02:00:00:00:00:53 dev eth0
printf 'nameserver 10.0.0.53\noptions timeout:30 attempts:5\n' >/etc/resolv.conf
echo '127.0.0.1 localhost' >/etc/hosts
for n in 1 2 3; do run $n; done
for n in 1 2 3; do eventually serves $n; done
"#;
    run_on_own_machine(&format!("{THREE_MEMBERS}{script}"));
}

/// With another source after `dns` in nsswitch.conf, a dead name server gives the same error as this.
#[test]
fn members_with_names_in_their_certificates_start_while_the_names_are_unknown() {
    let script = r#"
new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
$new -subj /CN=ca -keyout ca.key -out ca.crt
$new -subj /CN=pi -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:pi.lan \
  -keyout pi.key -out pi.crt
tls='--peer-cert-file pi.crt --peer-key-file pi.key --peer-trusted-ca-file ca.crt --peer-client-cert-auth'
scheme=https host=pi.lan
echo 'hosts: files' >/etc/nsswitch.conf
echo '127.0.0.1 pi.lan' >/etc/hosts
for n in 1 2; do run $n $tls; done
for n in 1 2; do eventually serves $n; eventually grep -qs pi.lan /mnt/m$n/member/addresses.json; done
kill -9 "${pids[@]}"; wait

echo '127.0.0.1 localhost' >/etc/hosts
for n in 1 2; do run $n $tls; done
eventually serves 1
"#;
    if has_programs(&["openssl"]) {
        run_on_own_machine(&format!("{THREE_MEMBERS}{script}"));
    }
}

#[test]
fn a_new_answer_replaces_the_remembered_address() {
    let script = r#"
host=pi.lan
ip address add 10.0.0.1/32 dev lo; echo '10.0.0.1 pi.lan' >/etc/hosts
for n in 1 2; do run $n; done
for n in 1 2; do eventually grep -qs 10.0.0.1 /mnt/m$n/member/addresses.json; done

ip address add 10.0.0.2/32 dev lo; echo '10.0.0.2 pi.lan' >/etc/hosts; ip address del 10.0.0.1/32 dev lo
for n in 1 2; do eventually grep -qs 10.0.0.2 /mnt/m$n/member/addresses.json; eventually serves $n; done
"#;
    run_on_own_machine(&format!("{THREE_MEMBERS}{script}"));
}

/// The machine has the address 10.0.0.1 from its router.
const ETHERNET: &str = r#"
ip link add eth0 up type veth peer name router; ip link set router up
lease() { ip -4 address flush dev eth0; ip address add $1/24 dev eth0; ip route add default via 10.0.0.254; }
lease 10.0.0.1
"#;

#[test]
fn a_member_with_a_given_address_always_serves_loopback() {
    let script = r#"
start kvd init --address 10.0.0.1
prints https://127.0.0.1:2379 kvctl endpoint health
kvctl put key value; stop

# A second run keeps the choice.
start kvd init; stop
grep -q 'listen-client-urls.*10.0.0.1:2379.*127.0.0.1:2379' /etc/kvd/kvd.yaml

ip -4 address flush dev eth0
start member
prints value kvctl get key
lease 10.0.0.1
eventually prints value kvctl --endpoints https://10.0.0.1:2379 get key
"#;
    run_on_own_machine(&format!("{ETHERNET}{script}"));
}

#[test]
fn members_on_one_machine_share_a_port_at_different_addresses() {
    let script = r#"
ip address add 10.0.0.2/24 dev eth0
serves() {
  local pki=/mnt/m$1/pki
  kvctl --endpoints https://10.0.0.$1:2379 --cacert $pki/ca.crt --cert $pki/client.crt \
    --key $pki/client.key put key value &>output
}

# Each is set up while the other is not listening, which also happens when they start at once.
for n in 1 2; do
  kvd init --foreground --name m$n --data-dir /mnt/m$n --address 10.0.0.$n &>m$n.log &
  eventually serves $n
  kill -9 $!; wait
done

for n in 1 2; do
  kvd --config-file /mnt/m$n/kvd.yaml &>m$n.log &
  eventually serves $n
done
"#;
    run_on_own_machine(&format!("{ETHERNET}{script}"));
}

#[test]
fn doctor_names_a_changed_address_and_the_command_for_it() {
    let script = r#"
start kvd init
eventually test -s /var/lib/kvd/pki/held-addresses
lease 10.0.0.9
eventually prints 'no longer has its address 10.0.0.1' kvctl doctor
stop; start member
eventually prints 'run sudo kvd init on' kvctl doctor

stop; start kvd init
prints https://10.0.0.9:2380 kvctl member list
prints 'no problems found' kvctl doctor
"#;
    run_on_own_machine(&format!("{ETHERNET}{script}"));
}

#[test]
fn an_address_behind_nat_is_not_reported_as_changed() {
    let script = r#"
start kvd init --address 10.0.7.7
eventually grep -q 'does not have the advertised address' member.log
prints 'no problems found' kvctl doctor
"#;
    run_on_own_machine(&format!("{ETHERNET}{script}"));
}

#[test]
fn init_guesses_no_address_while_the_router_is_down() {
    let script = r#"
start kvd init; stop
ip -4 address flush dev eth0; ip address add 169.254.7.7/16 dev eth0
ip link add docker0 up type bridge; ip address add 172.17.0.1/16 dev docker0
refused '(it has 172.17.0.1 on docker0); wait until the network is up, or give --address' kvd init
grep -q 'advertise-client-urls.*10.0.0.1' /etc/kvd/kvd.yaml

# A switch without a router.
ip address add 10.0.1.1/24 dev eth0; ip address add 10.0.2.1/24 dev eth0
refused '10.0.1.1 on eth0, 10.0.2.1 on eth0' kvd init
ip address del 10.0.2.1/24 dev eth0
start kvd init
grep -q 'the new address 10.0.1.1' member.log
"#;
    run_on_own_machine(&format!("{ETHERNET}{script}"));
}

const FIREWALL: &str = r#"
block() { nft "table inet wall { chain in { type filter hook input priority 0; $1 drop; }; }"; }
leads() { curl -s http://127.0.0.1:2${1}79/metrics | grep -q '^etcd_server_is_leader 1'; }
start_with_m1_preferred() {
  run 1 --leader-priority 1; run 2; run 3
  eventually leads 1
  for n in 1 2 3; do eventually serves $n; done
}
"#;

fn run_with_firewall(script: &str) {
    if has_programs(&["nft", "setpriv", "curl"]) {
        run_on_own_machine(&format!("{THREE_MEMBERS}{FIREWALL}{script}"));
    }
}

#[test]
fn a_leader_behind_a_firewall_hands_over_until_its_port_is_open() {
    run_with_firewall(
        r#"
start_with_m1_preferred
block 'tcp dport 2180'
for n in 2 3; do eventually serves $n; done
eventually prints 'm1 has no leader' at 2 doctor
grep -q firewall output

nft delete table inet wall
eventually leads 1
"#,
    );
}

/// Probes and heartbeats still get through, over their established connections. m3 has no clients.
#[test]
fn a_leader_hands_over_if_only_new_connections_are_blocked() {
    run_with_firewall(
        r#"
run 2; run 3; eventually serves 2
run 1; eventually serves 1
peers_of() { curl -s http://127.0.0.1:2${1}79/metrics | grep -c '^etcd_network_active_peers.* 1$'; }
for n in 2 3; do eventually prints 2 peers_of $n; done

block 'tcp dport 2180 tcp flags & (syn | ack) == syn'
id=$(at 1 member list | grep ', m1,' | cut -d, -f1)
eventually kvctl --endpoints 127.0.0.1:2279,127.0.0.1:2379 move-leader $id
eventually grep -q 'cannot connect to this member' m1.log
eventually serves 2
"#,
    );
}

/// Only m3 cannot connect, which is no reason for the leader to hand over. All three report a leader.
#[test]
fn a_follower_that_cannot_connect_to_the_leader_is_reported() {
    run_with_firewall(
        r#"
start_with_m1_preferred
at 1 user add root:pw; at 1 user add nobody:pw
kill ${pids[3]}; wait ${pids[3]}
# The group tells the packets of m3 from those of m2.
kvd() { exec setpriv --regid 3 --clear-groups kvd "$@"; }
run 3
eventually serves 3
nft 'table inet wall { chain out { type filter hook output priority 0; meta skgid 3 tcp dport 2180 drop; }; }'

finding='m3 fails linearizable reads'
status_page() { curl -s http://127.0.0.1:2279/status; }
eventually prints "$finding" status_page
eventually prints 'm3 cannot reach m1' at 2 doctor
eventually prints "$finding" at 2 doctor
at 1 auth enable
eventually prints "$finding" at 2 doctor --user nobody:pw
grep -L 'cannot connect to this member' m1.log | grep -q m1.log
"#,
    );
}
