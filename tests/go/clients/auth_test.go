// Users, roles and permissions, as clientv3 uses them. Each test leaves authentication disabled.

package clients

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kvd/tests/suite"
)

const (
	read      = clientv3.PermissionType(clientv3.PermRead)
	write     = clientv3.PermissionType(clientv3.PermWrite)
	readWrite = clientv3.PermissionType(clientv3.PermReadWrite)
)

// retryUntilApplied repeats a request until it succeeds or returns alreadyApplied. That error shows that an
// earlier attempt with an unknown outcome was applied. Members may be killed meanwhile, and no user may be
// left partly set up.
func retryUntilApplied(t *testing.T, alreadyApplied error, request func(context.Context) error) {
	t.Helper()
	suite.Eventually(t, func() error {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		if err := request(ctx); !errors.Is(err, alreadyApplied) {
			return err
		}
		return nil
	})
}

// enableAuth adds root and the given users, enables authentication and returns a client for root. The
// password and the role of each user are the same as its name.
func (f *fixture) enableAuth(t *testing.T, users ...string) *clientv3.Client {
	t.Helper()
	for _, name := range append([]string{"root"}, users...) {
		retryUntilApplied(t, rpctypes.ErrRoleAlreadyExist, func(ctx context.Context) error {
			_, err := f.RoleAdd(ctx, name)
			return err
		})
		retryUntilApplied(t, rpctypes.ErrUserAlreadyExist, func(ctx context.Context) error {
			_, err := f.UserAdd(ctx, name, name)
			return err
		})
		retryUntilApplied(t, nil, func(ctx context.Context) error {
			_, err := f.UserGrantRole(ctx, name, name)
			return err
		})
	}
	t.Cleanup(func() { disableAuth(t) })
	retryUntilApplied(t, rpctypes.ErrUserEmpty, func(ctx context.Context) error {
		_, err := f.AuthEnable(ctx)
		return err
	})
	return connectAs(t, "root")
}

// disableAuth disables authentication and removes all users and roles, so that the next test finds none.
func disableAuth(t *testing.T) {
	retryUntilApplied(t, rpctypes.ErrAuthNotEnabled, func(ctx context.Context) error {
		config := clientv3.Config{Endpoints: suite.Endpoints(), Username: "root", Password: "root", DialTimeout: dialTimeout, Logger: zap.NewNop()}
		root, err := clientv3.New(config)
		if err != nil {
			return err
		}
		defer root.Close()
		_, err = root.AuthDisable(ctx)
		return err
	})
	removeUsers(t)
}

func removeUsers(t *testing.T) {
	client := connect(t)
	retryUntilApplied(t, nil, func(ctx context.Context) error {
		users, err := client.UserList(ctx)
		if err != nil {
			return err
		}
		for _, user := range users.Users {
			if _, err := client.UserDelete(ctx, user); err != nil && !errors.Is(err, rpctypes.ErrUserNotFound) {
				return err
			}
		}
		roles, err := client.RoleList(ctx)
		if err != nil {
			return err
		}
		for _, role := range roles.Roles {
			if _, err := client.RoleDelete(ctx, role); err != nil && !errors.Is(err, rpctypes.ErrRoleNotFound) {
				return err
			}
		}
		return nil
	})
}

func connectAs(t *testing.T, name string) *clientv3.Client {
	t.Helper()
	return connect(t, func(config *clientv3.Config) { config.Username, config.Password = name, name })
}

func TestAuthUsersAndRoles(t *testing.T) {
	f := newFixture(t)
	t.Cleanup(func() { removeUsers(t) })
	_, err := f.UserAdd(f.ctx, "one", "secret")
	suite.Must(t, err)
	_, err = f.UserAdd(f.ctx, "one", "secret")
	expectError(t, err, rpctypes.ErrUserAlreadyExist)
	_, err = f.UserAdd(f.ctx, "", "secret")
	expectError(t, err, rpctypes.ErrUserEmpty)
	_, err = f.RoleAdd(f.ctx, "role")
	suite.Must(t, err)
	_, err = f.RoleAdd(f.ctx, "role")
	expectError(t, err, rpctypes.ErrRoleAlreadyExist)
	_, err = f.RoleGrantPermission(f.ctx, "role", "a", "b", readWrite)
	suite.Must(t, err)
	_, err = f.RoleGrantPermission(f.ctx, "role", "c", "", read)
	suite.Must(t, err)
	role, err := f.RoleGet(f.ctx, "role")
	suite.Must(t, err)
	suite.Equal(t, "permissions", len(role.Perm), 2)
	suite.Equal(t, "permission", role.Perm[0].PermType, authpb.READWRITE)
	suite.Equal(t, "range of the permission", string(role.Perm[0].Key)+string(role.Perm[0].RangeEnd), "ab")
	_, err = f.UserGrantRole(f.ctx, "one", "role")
	suite.Must(t, err)
	_, err = f.UserGrantRole(f.ctx, "one", "none")
	expectError(t, err, rpctypes.ErrRoleNotFound)
	user, err := f.UserGet(f.ctx, "one")
	suite.Must(t, err)
	suite.Equal(t, "roles", fmt.Sprint(user.Roles), "[role]")
	users, err := f.UserList(f.ctx)
	suite.Must(t, err)
	suite.Equal(t, "listed", slices.Contains(users.Users, "one"), true)

	_, err = f.UserChangePassword(f.ctx, "one", "other")
	suite.Must(t, err)
	_, err = f.UserRevokeRole(f.ctx, "one", "role")
	suite.Must(t, err)
	_, err = f.UserRevokeRole(f.ctx, "one", "role")
	expectError(t, err, rpctypes.ErrRoleNotGranted)
	_, err = f.RoleRevokePermission(f.ctx, "role", "a", "b")
	suite.Must(t, err)
	_, err = f.RoleRevokePermission(f.ctx, "role", "a", "b")
	expectError(t, err, rpctypes.ErrPermissionNotGranted)
	_, err = f.RoleDelete(f.ctx, "role")
	suite.Must(t, err)
	_, err = f.RoleGet(f.ctx, "role")
	expectError(t, err, rpctypes.ErrRoleNotFound)
	_, err = f.UserDelete(f.ctx, "one")
	suite.Must(t, err)
	_, err = f.UserGet(f.ctx, "one")
	expectError(t, err, rpctypes.ErrUserNotFound)
}

func TestAuthNeedsRoot(t *testing.T) {
	f := newFixture(t)
	_, err := f.AuthEnable(f.ctx)
	expectError(t, err, rpctypes.ErrRootUserNotExist)
	_, err = f.UserAdd(f.ctx, "root", "root")
	suite.Must(t, err)
	t.Cleanup(func() { removeUsers(t) })
	_, err = f.AuthEnable(f.ctx)
	expectError(t, err, rpctypes.ErrRootRoleNotExist)
	status, err := f.AuthStatus(f.ctx)
	suite.Must(t, err)
	suite.Equal(t, "enabled", status.Enabled, false)
	_, err = f.Authenticate(f.ctx, "root", "root")
	expectError(t, err, rpctypes.ErrAuthNotEnabled)
}

func TestAuthEnabled(t *testing.T) {
	f := newFixture(t)
	f.put(t, "a", "1")
	root := f.enableAuth(t, "guest")
	_, err := f.Get(f.ctx, f.key("a"))
	expectError(t, err, rpctypes.ErrUserEmpty)
	wrongPassword := clientv3.Config{Endpoints: suite.Endpoints(), Username: "root", Password: "wrong", DialTimeout: dialTimeout}
	_, err = clientv3.New(wrongPassword)
	expectError(t, err, rpctypes.ErrAuthFailed)
	_, err = root.Authenticate(f.ctx, "guest", "wrong")
	expectError(t, err, rpctypes.ErrAuthFailed)
	token, err := root.Authenticate(f.ctx, "guest", "guest")
	suite.Must(t, err)
	if token.Token == "" {
		t.Fatal("Authenticate returned no token")
	}
	status, err := root.AuthStatus(f.ctx)
	suite.Must(t, err)
	suite.Equal(t, "enabled", status.Enabled, true)
	_, err = root.Get(f.ctx, f.key("a"))
	suite.Must(t, err)

	guest := connectAs(t, "guest")
	_, err = guest.Get(f.ctx, f.key("a"))
	expectError(t, err, rpctypes.ErrPermissionDenied)
	_, err = guest.UserAdd(f.ctx, "other", "other")
	expectError(t, err, rpctypes.ErrPermissionDenied)
	_, err = guest.UserGet(f.ctx, "guest")
	suite.Must(t, err)
	_, err = guest.UserGet(f.ctx, "root")
	expectError(t, err, rpctypes.ErrPermissionDenied)
	_, err = root.UserDelete(f.ctx, "root")
	expectError(t, err, rpctypes.ErrInvalidAuthMgmt)
}

func TestAuthPermissions(t *testing.T) {
	f := newFixture(t)
	lease := suite.Grant(t, f, 600)
	f.put(t, "secret", "1", clientv3.WithLease(lease))
	f.put(t, "in/a", "1")
	root := f.enableAuth(t, "guest")
	prefix := f.key("in/")
	_, err := root.RoleGrantPermission(f.ctx, "guest", prefix, clientv3.GetPrefixRangeEnd(prefix), readWrite)
	suite.Must(t, err)
	_, err = root.RoleGrantPermission(f.ctx, "guest", f.key("read"), "", read)
	suite.Must(t, err)
	_, err = root.RoleGrantPermission(f.ctx, "guest", f.key("write"), "", write)
	suite.Must(t, err)
	guest := connectAs(t, "guest")

	allowed := func(err error) { t.Helper(); suite.Must(t, err) }
	denied := func(err error) { t.Helper(); expectError(t, err, rpctypes.ErrPermissionDenied) }
	_, err = guest.Put(f.ctx, prefix+"b", "1")
	allowed(err)
	_, err = guest.Get(f.ctx, prefix, clientv3.WithPrefix())
	allowed(err)
	_, err = guest.Get(f.ctx, f.prefix, clientv3.WithPrefix())
	denied(err)
	_, err = guest.Get(f.ctx, f.key("read"))
	allowed(err)
	_, err = guest.Put(f.ctx, f.key("read"), "1")
	denied(err)
	_, err = guest.Put(f.ctx, f.key("write"), "1")
	allowed(err)
	_, err = guest.Put(f.ctx, f.key("write"), "1", clientv3.WithPrevKV())
	denied(err)
	_, err = guest.Get(f.ctx, f.key("write"))
	denied(err)
	_, err = guest.Delete(f.ctx, f.key("secret"))
	denied(err)
	_, err = guest.Txn(f.ctx).If(clientv3.Compare(clientv3.Value(f.key("secret")), "=", "1")).Commit()
	denied(err)
	_, err = guest.Txn(f.ctx).Then(clientv3.OpGet(prefix), clientv3.OpPut(f.key("secret"), "2")).Commit()
	denied(err)
	_, err = guest.Revoke(f.ctx, lease)
	denied(err)
	refused := suite.Next(t, "the watch response", guest.Watch(f.ctx, f.key("secret")))
	suite.Equal(t, "the watch is canceled", refused.Canceled, true)

	// A member authorizes a watch against its local state, which may lag behind the leader's.
	var watched clientv3.WatchChan
	suite.Eventually(t, func() error {
		watched = guest.Watch(f.ctx, prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
		response := suite.Next(t, "the watch", watched)
		return response.Err()
	})
	_, err = guest.Delete(f.ctx, prefix+"b")
	allowed(err)
	suite.Equal(t, "event", suite.Next(t, "the delete", watched).Events[0].Type, clientv3.EventTypeDelete)

	_, err = root.RoleRevokePermission(f.ctx, "guest", prefix, clientv3.GetPrefixRangeEnd(prefix))
	suite.Must(t, err)
	_, err = guest.Put(f.ctx, prefix+"b", "2")
	denied(err)
}

// TestAuthTokenIsRefreshed checks that a client requests a new token when its token becomes invalid.
func TestAuthTokenIsRefreshed(t *testing.T) {
	f := newFixture(t)
	root := f.enableAuth(t, "guest")
	_, err := root.RoleGrantPermission(f.ctx, "guest", f.key("a"), "", readWrite)
	suite.Must(t, err)
	guest := connectAs(t, "guest")
	_, err = guest.Put(f.ctx, f.key("a"), "1")
	suite.Must(t, err)
	// A change of users or permissions invalidates simple tokens, or makes their auth revision stale.
	_, err = root.UserChangePassword(f.ctx, "guest", "changed")
	suite.Must(t, err)
	_, err = guest.Put(f.ctx, f.key("a"), "2")
	if err == nil {
		t.Fatal("a put succeeded after the user's password was changed")
	}
	_, err = root.UserChangePassword(f.ctx, "guest", "guest")
	suite.Must(t, err)
	suite.Eventually(t, func() error {
		_, err := guest.Put(f.ctx, f.key("a"), "3")
		return err
	})
	for i := range 5 {
		_, err = root.RoleAdd(f.ctx, fmt.Sprint("more", i))
		suite.Must(t, err)
		_, err = guest.Put(f.ctx, f.key("a"), fmt.Sprint(i))
		suite.Must(t, err)
		_, err = root.Get(f.ctx, f.key("a"))
		suite.Must(t, err)
	}
}

func TestAuthDisabled(t *testing.T) {
	f := newFixture(t)
	root := f.enableAuth(t, "guest")
	guest := connectAs(t, "guest")
	_, err := guest.Get(f.ctx, f.key("a"))
	expectError(t, err, rpctypes.ErrPermissionDenied)
	_, err = guest.AuthDisable(f.ctx)
	expectError(t, err, rpctypes.ErrPermissionDenied)
	_, err = root.AuthDisable(f.ctx)
	suite.Must(t, err)
	// All requests are permitted again, with a token or without.
	suite.Eventually(t, func() error {
		ctx, cancel := context.WithTimeout(f.ctx, 5*time.Second)
		defer cancel()
		_, err := guest.Put(ctx, f.key("a"), "1")
		return err
	})
	f.expect(t, "a=1", "a")
	status, err := f.AuthStatus(f.ctx)
	suite.Must(t, err)
	suite.Equal(t, "enabled", status.Enabled, false)
}
