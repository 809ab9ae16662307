package main

import (
	"bytes"
	"cmp"
	"go/ast"
	"slices"
)

// edits collects the insertions and replacements for one file.
type edits struct {
	list []edit
}

type edit struct {
	at, until int // the byte range to replace; equal for an insertion
	text      string
	closes    bool // the text follows a node, so it goes before any text that precedes the next node
	order     int
}

func (e *edits) add(x edit) {
	x.order = len(e.list)
	e.list = append(e.list, x)
}

// wrap inserts text before and after a node. If a node is wrapped several times, the first call is the outermost.
func (e *edits) wrap(p *pkg, n ast.Node, before, after string) {
	at, until := p.offset(n.Pos()), p.offset(n.End())
	e.add(edit{at: at, until: at, text: before})
	e.add(edit{at: until, until: until, text: after, closes: true})
}

// replace replaces the bytes between two offsets with text.
func (e *edits) replace(at, until int, text string) { e.add(edit{at: at, until: until, text: text}) }

func (e *edits) apply(source []byte) []byte {
	slices.SortStableFunc(e.list, func(a, b edit) int {
		switch {
		case a.at != b.at:
			return cmp.Compare(a.at, b.at)
		case a.closes != b.closes:
			if a.closes {
				return -1
			}
			return 1
		case a.closes:
			return cmp.Compare(b.order, a.order)
		}
		return cmp.Compare(a.order, b.order)
	})
	var out bytes.Buffer
	at := 0
	for _, x := range e.list {
		out.Write(source[at:x.at])
		out.WriteString(x.text)
		at = x.until
	}
	out.Write(source[at:])
	return out.Bytes()
}
