package main

import (
	"slices"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

const (
	root = "root"
	// forger sends a token that no server has issued.
	forger = "forger"
	// wrongPassword is always the same, because holdfast throttles a series of different ones.
	wrongPassword = "wrong"
)

var (
	users = []string{"alice", "bob", "carol"}
	roles = []string{"reader", "writer", "other"}
)

func password(user string) string { return "password of " + user }

// caller chooses whose token a request carries.
func (g *generator) caller(isAuthEnabled bool) string {
	switch {
	case !isAuthEnabled:
		return g.sometimes(1, g.pick(root, forger))
	case g.chance(4):
		return g.pick("", forger)
	case g.chance(55):
		return root
	default:
		return g.pick(users...)
	}
}

// setUpAuth creates an administrator and two users with permissions, and enables authentication.
func (e *episode) setUpAuth() {
	for i, user := range []string{root, users[0], users[1]} {
		role := []string{root, roles[0], roles[1]}[i]
		e.changeAuth(call{"RoleAdd", &pb.AuthRoleAddRequest{Name: role}, ""})
		e.changeAuth(call{"UserAdd", &pb.AuthUserAddRequest{Name: user, Password: password(user)}, ""})
		e.changeAuth(call{"UserGrantRole", &pb.AuthUserGrantRoleRequest{User: user, Role: role}, ""})
		for range 3 {
			e.grant(role, e.permission(), "")
		}
	}
	e.changeAuth(call{"AuthEnable", &pb.AuthEnableRequest{}, ""})
}

func (e *episode) authStep(caller string) {
	g := e.generator
	user, role := g.sometimes(98, g.pick(users...)), g.sometimes(98, g.pick(roles...))
	if e.chance(10) {
		role = root
	}
	// Changes to the root user are only tried while authentication is enabled, when they must fail.
	victim := user
	if e.isAuthEnabled && e.chance(20) {
		victim = root
	}
	switch n := e.IntN(100); {
	case n < 8:
		e.read(call{"UserGet", &pb.AuthUserGetRequest{Name: victim}, caller})
	case n < 22:
		e.read(call{"RoleGet", &pb.AuthRoleGetRequest{Role: role}, caller})
	case n < 26:
		e.read(call{"UserList", &pb.AuthUserListRequest{}, caller})
	case n < 30:
		e.read(call{"RoleList", &pb.AuthRoleListRequest{}, caller})
	case n < 34:
		// etcd rejects an invalid token here, and holdfast ignores it.
		e.read(call{"AuthStatus", &pb.AuthStatusRequest{}, g.sometimes(50, e.administrator())})
	case n < 35:
		e.read(call{"Authenticate", &pb.AuthenticateRequest{Name: user, Password: wrongPassword}, ""})
	case n < 40:
		e.logIn(user)
	case n < 45:
		request := &pb.AuthUserAddRequest{Name: user, Password: password(user)}
		if e.chance(15) {
			request.Password, request.Options = "", &authpb.UserAddOptions{NoPassword: true}
		}
		e.changeAuth(call{"UserAdd", request, caller})
	case n < 47:
		e.changeAuth(call{"UserDelete", &pb.AuthUserDeleteRequest{Name: victim}, caller})
	case n < 49:
		e.changeAuth(call{"UserChangePassword", &pb.AuthUserChangePasswordRequest{Name: user, Password: password(user)}, caller})
	case n < 58:
		e.changeAuth(call{"UserGrantRole", &pb.AuthUserGrantRoleRequest{User: user, Role: role}, caller})
	case n < 63:
		e.changeAuth(call{"UserRevokeRole", &pb.AuthUserRevokeRoleRequest{Name: victim, Role: role}, caller})
	case n < 69:
		e.changeAuth(call{"RoleAdd", &pb.AuthRoleAddRequest{Name: role}, caller})
	case n < 71 && (role != root || e.isAuthEnabled):
		e.changeAuth(call{"RoleDelete", &pb.AuthRoleDeleteRequest{Role: role}, caller})
	case n < 86:
		e.grant(role, g.sometimes(98, e.permission()), caller)
	case n < 95:
		key, end := e.keyRange(30)
		e.changeAuth(call{"RoleRevokePermission", &pb.AuthRoleRevokePermissionRequest{Role: role, Key: key, RangeEnd: end}, caller})
	case n < 96:
		e.changeAuth(call{"AuthDisable", &pb.AuthDisableRequest{}, caller})
	default:
		e.changeAuth(call{"AuthEnable", &pb.AuthEnableRequest{}, caller})
	}
}

func (g *generator) permission() *authpb.Permission {
	permission := &authpb.Permission{PermType: authpb.Permission_Type(g.IntN(3))}
	permission.Key, permission.RangeEnd = g.keyRange(30)
	return permission
}

// grant does not repeat a range if the role has had another range with the same start. etcd may then
// keep both the old and the new permission, where holdfast always replaces the old one.
func (e *episode) grant(role string, permission *authpb.Permission, caller string) {
	start, end := [2]string{role, string(permission.GetKey())}, string(permission.GetRangeEnd())
	if !slices.Contains(e.grantedEnds[start], end) {
		e.grantedEnds[start] = append(e.grantedEnds[start], end)
	} else if len(e.grantedEnds[start]) > 1 {
		return
	}
	e.changeAuth(call{"RoleGrantPermission", &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: permission}, caller})
}

func (e *episode) logIn(user string) {
	e.read(call{"Authenticate", &pb.AuthenticateRequest{Name: user, Password: password(user)}, ""})
}

// changeAuth compares the replies to a change of users, roles or the authentication switch. If the
// change succeeds, the candidate may take one revision for it.
func (e *episode) changeAuth(c call) {
	// etcd checks permissions only when a watch is created; holdfast also when they change.
	e.closeStreams()
	if e.isOver {
		return
	}
	want, got := e.exchange(c)
	if response, ok := got.response.(interface{ GetHeader() *pb.ResponseHeader }); ok {
		if header := response.GetHeader(); header.GetRevision() == e.revision+1 {
			e.candidate.revisions.addAfter(e.revision)
			header.Revision--
		}
	}
	e.checkChange(c, want, got)
	switch {
	case want.err != nil:
	case c.method == "AuthDisable":
		e.isAuthEnabled = false
	case c.method == "AuthEnable" && !e.isAuthEnabled:
		e.isAuthEnabled = true
		for _, user := range []string{root, users[0], users[1]} {
			e.logIn(user)
		}
	}
}
