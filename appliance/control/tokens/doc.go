// Package tokens makes, checks and revokes the tokens of the remote API. The cluster database has
// only their hashes. What a token may do is decided by package server.
//
// A node checks tokens against a copy that the database has confirmed within the last second, and a
// revocation waits that second before it returns. After that no node accepts the token, not even
// one that is cut off: such a node accepts none.
//
// The caller runs Service.Run, which stores when each token was last used.
package tokens
