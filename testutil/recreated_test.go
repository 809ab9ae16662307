package testutil

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestDeliveriesBeforeAndAfterTopicRecreationGetSeparateTopicNames(t *testing.T) {
	all := logs(t, `
		p a ca
		h 110 111 life 0 7 50 51
		h 980 990 life 0 7 900 900
		h 1001 1002 life 0 7 901 901
		h 1010 1011 life 0 7 0 1
		c 1015 life 0 7 50 50
		c 1030 life 0 7 900 901
		c 1500 life 0 7 0 1
		r 1501 life 0 7 0 1
		h 2000 2001 other 0 7 3 3
		h 2100 2101 life 0 9 400 400`)
	NameLives(all, "life", []int64{100, 1000}, 2)
	var topics []string
	for _, h := range all[0].Handouts {
		topics = append(topics, h.Topic)
	}
	assert.Equal(t, []string{"life#0", "life#0", "life#0", "life#1", "other", "life#1"}, topics, "offset 901 was prefetched from the old topic, and token 7 spans both incarnations")
	topics = nil
	for _, f := range append(all[0].Finishes, all[0].Refusals...) {
		topics = append(topics, f.Topic)
	}
	assert.Equal(t, []string{"life#0", "life#0", "life#1", "life#1"}, topics, "a finished message should belong to the incarnation that delivered it, however late it finishes")
}
