package nbd

import "lunar/internal/memnet"

func init() { dialStream = memnet.Or(dialStream) }
