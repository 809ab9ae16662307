// Package sub is the target of links.
package sub

// Limit is a constant.
const Limit = 1
