package kafka

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/IBM/sarama"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
)

// codec is a compression format and its level. The zero value does not compress.
type codec struct {
	format sarama.CompressionCodec
	level  int
}

// strongerCodecs are tried in this order on a record that is too large.
var strongerCodecs = []codec{
	{sarama.CompressionZSTD, sarama.CompressionLevelDefault},
	{sarama.CompressionGZIP, gzip.BestCompression},
	{sarama.CompressionZSTD, 22},
}

// codecOf returns the codec of a user's configuration. If that is invalid, it returns the one to use
// instead and a warning.
func codecOf(user *sarama.Config) (c codec, warning string) {
	c = codec{user.Producer.Compression, user.Producer.CompressionLevel}
	switch c.format {
	case sarama.CompressionNone:
		return codec{}, ""
	case sarama.CompressionGZIP:
		if c.level != sarama.CompressionLevelDefault && (c.level < gzip.HuffmanOnly || c.level > gzip.BestCompression) {
			warning = fmt.Sprintf("Producer.CompressionLevel %d is not a level of gzip; using the default level", c.level)
			c.level = sarama.CompressionLevelDefault
		}
	case sarama.CompressionSnappy, sarama.CompressionLZ4, sarama.CompressionZSTD:
	default:
		return codec{}, fmt.Sprintf("Producer.Compression %d is not a known codec; writing outputs and dead letters uncompressed", int(c.format))
	}
	return c, warning
}

// minProduceVersion returns the oldest version of Produce that may carry the codec.
func (c codec) minProduceVersion() int16 {
	if c.format == sarama.CompressionZSTD {
		return 7
	}
	return 3
}

// encoder compresses in one codec. It takes megabytes, and is not safe for concurrent use.
type encoder struct {
	format       sarama.CompressionCodec
	appendPacked func(dst, src []byte) ([]byte, error)
}

// newEncoder returns an encoder that finds repetitions up to window bytes apart, if the format has that
// setting. window is a power of two.
func (c codec) newEncoder(window int) (*encoder, error) {
	e := &encoder{format: c.format}
	switch c.format {
	case sarama.CompressionGZIP:
		level := c.level
		if level == sarama.CompressionLevelDefault {
			level = gzip.DefaultCompression
		}
		w, err := gzip.NewWriterLevel(nil, level)
		e.appendPacked = appendWith(w)
		return e, err
	case sarama.CompressionSnappy:
		var block []byte
		e.appendPacked = func(dst, src []byte) ([]byte, error) {
			block = s2.EncodeSnappy(block[:cap(block)], src)
			return append(dst, block...), nil
		}
		return e, nil
	case sarama.CompressionLZ4:
		level := lz4.Fast
		if c.level > 0 { // Kafka's levels are those of the C library; Level1 to Level9 compress some data far less
			level = lz4.CompressionLevel(min(max(c.level, int(lz4.CCompatLevel2)), int(lz4.CCompatLevel12)))
		}
		w := lz4.NewWriter(nil)
		e.appendPacked = appendWith(w)
		return e, w.Apply(lz4.BlockSizeOption(lz4.Block64Kb), lz4.CompressionLevelOption(level))
	}
	w, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(c.zstdLevel()), zstd.WithWindowSize(window), zstd.WithEncoderConcurrency(1),
		zstd.WithAllLitEntropyCompression(true), zstd.WithEncoderCRC(false)) // the batch has a checksum
	e.appendPacked = func(dst, src []byte) ([]byte, error) { return w.EncodeAll(src, dst), nil }
	return e, err
}

// zstdLevel returns the zstd encoder for the codec's level. It is never the library's "ultra" encoder,
// which is many times slower than the next and takes up to 100 MB.
func (c codec) zstdLevel() zstd.EncoderLevel {
	if c.level == sarama.CompressionLevelDefault {
		return zstd.SpeedDefault
	}
	return min(zstd.EncoderLevelFromZstd(c.level), zstd.SpeedBestCompression)
}

// streamEncoder is a gzip or LZ4 writer.
type streamEncoder interface {
	io.WriteCloser
	Reset(io.Writer)
}

func appendWith(w streamEncoder) func(dst, src []byte) ([]byte, error) {
	return func(dst, src []byte) ([]byte, error) {
		out := bytes.NewBuffer(dst)
		w.Reset(out)
		_, err := w.Write(src)
		err = errors.Join(err, w.Close())
		return out.Bytes(), err
	}
}

// compress writes a compressed copy of an uncompressed batch to the empty buffer dst. The copy is not sealed.
func (e *encoder) compress(dst, batch []byte) ([]byte, error) {
	dst = append(dst, batch[:batchHead]...)
	binary.BigEndian.PutUint16(dst[batchAttributes:], uint16(e.format))
	return e.appendPacked(dst, batch[batchHead:])
}

// compressOnce is encoder.compress for a batch of any size, with an encoder that is not kept.
func (c codec) compressOnce(batch []byte) ([]byte, error) {
	const window = 8 << 20 // the most that every zstd decoder accepts
	e, err := c.newEncoder(window)
	if err != nil {
		return nil, err
	}
	return e.compress(nil, batch)
}

// compressor compresses batches with the user's codec. It is safe for concurrent use.
type compressor struct {
	codec
	spare sync.Pool // of *encoder
}

// compress is encoder.compress with a spare encoder.
func (c *compressor) compress(dst, batch []byte) (compressed []byte, err error) {
	const window = 512 << 10 // spans a batch of usualBatchBytes
	e, ok := c.spare.Get().(*encoder)
	if !ok {
		if e, err = c.newEncoder(window); err != nil {
			return nil, err
		}
	}
	if len(batch) <= maxRequestBytes { // it would keep buffers of that size
		defer c.spare.Put(e)
	}
	return e.compress(dst, batch)
}
