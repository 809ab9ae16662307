package main

import (
	"encoding/binary"
	"encoding/xml"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestLatencyBenchmarkRequiresEachRecordExactlyOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var got result
		var failure error
		handle := newMeter(content{Partitions: 2, Rate: 40, N: 100}, func(r result, err error) { got, failure = r, err })
		deliver := func(n int64) { // delivers record n with a latency of n milliseconds
			handle(binary.BigEndian.AppendUint64(nil, uint64(time.Now().UnixNano()-n*1e6)), int32(n%2), n/2)
		}
		for n := range int64(200) { // the meter measures only records 11 to 110
			if n != 50 {
				deliver(n)
			}
		}
		require.Zero(t, got)
		deliver(50)
		require.NoError(t, failure)
		assert.Equal(t, []float64{60, 109}, []float64{got.P50, got.P99})
		deliver(50)
		assert.ErrorContains(t, failure, "twice")
	})
}

func TestPartitionWaitBenchmarkCountsAPartitionThatNeverDelivers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for served, want := range map[int32]float64{3: 3, 2: 9} {
			var got result
			handle := newMeter(content{Partitions: 3, Limit: 10, Delay: time.Second}, func(r result, _ error) { got = r })
			for n := range int32(10) {
				handle(nil, n%served, 0)
			}
			assert.Equal(t, want, got.Wait)
		}
	})
}

func TestLiveCPUTargetIsAlsoMetByComingCloseToAMinimalClient(t *testing.T) {
	for floor, want := range map[float64]string{0.8: "1.125 of_floor limit<=1.150 met", 0.75: "1.200 of_floor limit<=1.150 missed"} {
		text, _ := verdicts(measured{Topics: []readings{{
			Name: "tail_5k", Modes: []string{"marshal-channel", "franz-group"},
			Rounds: []map[string]result{round(map[string]float64{"marshal-channel": 0.9, "franz-group": 1, "floor": floor})},
		}}}, false)
		assert.Contains(t, text, "bar cpu_tail_5k 0.900 ratio limit<=0.850 or "+want)
	}
}

func TestChartDrawsMeasuredFiguresToScale(t *testing.T) {
	var m measured
	_, err := chart(m)
	require.ErrorContains(t, err, "not measured")
	for _, p := range panels {
		cpu := map[string]float64{p.mode: 1, "franz-group": 2, "sarama-group": 4, "kafkago-reader": 3}
		m.Topics = append(m.Topics, readings{content{Name: p.topic}, []map[string]result{round(cpu)}})
	}
	text, err := chart(m)
	require.NoError(t, err)
	type rect struct {
		Width float64 `xml:"width,attr"`
	}
	var svg struct {
		Bars []rect `xml:"g>rect"`
	}
	require.NoError(t, xml.Unmarshal([]byte(text), &svg))
	assert.Equal(t, []rect{{35}, {70}, {140}, {105}}, svg.Bars[:4])
}
