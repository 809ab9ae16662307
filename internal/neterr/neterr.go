// Package neterr recognizes the errors of sockets on every platform.
//
// On Windows, a socket never returns constants such as syscall.EADDRINUSE, because Winsock has codes
// of its own. No other system uses those numbers, so the functions accept both kinds everywhere.
package neterr

import (
	"errors"
	"net"
	"slices"
	"strings"
	"syscall"
)

const (
	wsaemfile       syscall.Errno = 10024
	wsaeaddrinuse   syscall.Errno = 10048
	wsaeconnaborted syscall.Errno = 10053
	wsaeconnreset   syscall.Errno = 10054
	wsaeconnrefused syscall.Errno = 10061
)

// InUse reports whether err says that another socket has the address.
func InUse(err error) bool { return isAny(err, syscall.EADDRINUSE, wsaeaddrinuse) }

// NoDescriptor reports whether err says that the process or the machine has too many open files.
func NoDescriptor(err error) bool {
	if lookup, ok := errors.AsType[*net.DNSError](err); ok { // it keeps only the text of its cause
		return strings.Contains(lookup.Err, syscall.EMFILE.Error()) || strings.Contains(lookup.Err, syscall.ENFILE.Error())
	}
	return isAny(err, syscall.EMFILE, syscall.ENFILE, wsaemfile)
}

// Refused reports whether err says that nothing listens at the address.
func Refused(err error) bool { return isAny(err, syscall.ECONNREFUSED, wsaeconnrefused) }

// Reset reports whether err says that the peer has dropped an open connection.
func Reset(err error) bool {
	return isAny(err, syscall.ECONNRESET, syscall.EPIPE, wsaeconnreset, wsaeconnaborted)
}

func isAny(err error, codes ...syscall.Errno) bool {
	return slices.ContainsFunc(codes, func(code syscall.Errno) bool { return errors.Is(err, code) })
}
