// The Maintenance and Cluster services: status, members, alarms, hashes, snapshots, defragmentation.

package clients

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"kvd/tests/suite"
)

func TestStatus(t *testing.T) {
	f := newFixture(t)
	revision := f.put(t, "a", "1").Header.Revision
	leaders := map[uint64]bool{}
	members := map[uint64]bool{}
	for _, endpoint := range suite.Endpoints() {
		suite.Eventually(t, func() error {
			status, err := f.Status(f.ctx, endpoint)
			if err != nil {
				return err
			}
			if status.Header.Revision < revision {
				return fmt.Errorf("%s is at revision %d, not %d", endpoint, status.Header.Revision, revision)
			}
			if !strings.HasPrefix(status.Version, "3.") || status.DbSize <= 0 || status.RaftTerm == 0 || status.Leader == 0 ||
				status.RaftAppliedIndex > status.RaftIndex || status.IsLearner || len(status.Errors) != 0 {
				return fmt.Errorf("%s returned the status %v", endpoint, status)
			}
			leaders[status.Leader], members[status.Header.MemberId] = true, true
			return nil
		})
	}
	suite.Equal(t, "members", len(members), len(suite.Endpoints()))
	for leader := range leaders {
		suite.Equal(t, "the leader is a member", members[leader], true)
	}
}

func TestMemberList(t *testing.T) {
	f := newFixture(t)
	for _, endpoint := range suite.Endpoints() {
		response, err := connectTo(t, endpoint).MemberList(f.ctx)
		suite.Must(t, err)
		suite.Equal(t, "members", len(response.Members), len(suite.Endpoints()))
		var urls []string
		for _, member := range response.Members {
			urls = append(urls, member.ClientURLs...)
			if member.ID == 0 || member.Name == "" || len(member.PeerURLs) == 0 || member.IsLearner {
				t.Fatalf("a member is incomplete or a learner: %v", member)
			}
		}
		for _, wanted := range suite.Endpoints() {
			suite.Equal(t, wanted+" is listed", strings.Contains(strings.Join(urls, " "), wanted), true)
		}
	}
	_, err := f.MemberRemove(f.ctx, 1)
	expectError(t, err, rpctypes.ErrMemberNotFound)
	_, err = f.MemberPromote(f.ctx, 1)
	expectError(t, err, rpctypes.ErrMemberNotFound)
}

func TestHashKVIsTheSameOnEveryMember(t *testing.T) {
	f := newFixture(t)
	for i := range 50 {
		f.put(t, fmt.Sprint(i%7), fmt.Sprint(i))
	}
	revision := f.put(t, "end", "end").Header.Revision
	hashes := map[uint32]bool{}
	for _, endpoint := range suite.Endpoints() {
		suite.Eventually(t, func() error {
			response, err := f.HashKV(f.ctx, endpoint, revision)
			if err == nil {
				hashes[response.Hash] = true
			}
			return err
		})
	}
	suite.Equal(t, "different hashes", len(hashes), 1)
	other := f.put(t, "end", "other").Header.Revision
	suite.Eventually(t, func() error {
		response, err := f.HashKV(f.ctx, suite.Endpoints()[0], other)
		if err == nil && hashes[response.Hash] {
			err = fmt.Errorf("the hash did not change after a put")
		}
		return err
	})
}

func TestAlarmsAreNone(t *testing.T) {
	f := newFixture(t)
	alarms, err := f.AlarmList(f.ctx)
	suite.Must(t, err)
	suite.Equal(t, "alarms", len(alarms.Alarms), 0)
	_, err = f.AlarmDisarm(f.ctx, &clientv3.AlarmMember{})
	suite.Must(t, err)
}

func TestSnapshot(t *testing.T) {
	f := newFixture(t)
	value := strings.Repeat("snapshot", 100)
	for i := range 100 {
		f.put(t, fmt.Sprint(i), value)
	}
	response, err := f.SnapshotWithVersion(f.ctx)
	suite.Must(t, err)
	defer response.Snapshot.Close()
	file, err := io.ReadAll(response.Snapshot)
	suite.Must(t, err)
	if !strings.HasPrefix(response.Version, "3.") {
		t.Fatalf("the snapshot has version %q, want 3.x", response.Version)
	}
	if len(file) < 100*len(value) || !bytes.Contains(file, []byte(f.key("7"))) {
		t.Fatalf("the snapshot of %d bytes lacks the written data", len(file))
	}
	// The file ends with its SHA-256 digest, as etcdutl requires.
	body := len(file) - sha256.Size
	digest := sha256.Sum256(file[:body])
	suite.Equal(t, "length without the digest, modulo 512", body%512, 0)
	suite.Equal(t, "digest", fmt.Sprintf("%x", file[body:]), fmt.Sprintf("%x", digest))
}

func TestDefragment(t *testing.T) {
	f := newFixture(t)
	f.put(t, "a", "1")
	for _, endpoint := range suite.Endpoints() {
		_, err := f.Defragment(f.ctx, endpoint)
		suite.Must(t, err)
	}
	f.expect(t, "a=1", "a")
}

func TestMoveLeader(t *testing.T) {
	f := newFixture(t)
	if len(suite.Endpoints()) == 1 {
		status, err := f.Status(f.ctx, suite.Endpoints()[0])
		suite.Must(t, err)
		_, err = f.MoveLeader(f.ctx, status.Leader+1)
		if err == nil {
			t.Fatal("MoveLeader to an unknown member succeeded")
		}
		return
	}
	byID := map[uint64]string{}
	var leader uint64
	for _, endpoint := range suite.Endpoints() {
		status, err := f.Status(f.ctx, endpoint)
		suite.Must(t, err)
		byID[status.Header.MemberId], leader = endpoint, status.Leader
	}
	for target, endpoint := range byID {
		if target == leader {
			continue
		}
		_, err := connectTo(t, endpoint).MoveLeader(f.ctx, target)
		expectError(t, err, rpctypes.ErrNotLeader)
		_, err = connectTo(t, byID[leader]).MoveLeader(f.ctx, target)
		suite.Must(t, err)
		suite.Eventually(t, func() error {
			status, err := f.Status(f.ctx, endpoint)
			if err == nil && status.Leader != target {
				err = fmt.Errorf("the leader is %x, want %x", status.Leader, target)
			}
			return err
		})
		break
	}
	f.put(t, "a", "1")
}
