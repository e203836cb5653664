// Kubo, for `make compare`. `go install` refuses it, because its go.mod replaces go-libp2p with a fork. Here it is built with the
// released go-libp2p, which needs these older versions of two transports. The comparison uses neither: it runs over TCP.
module kubo-build

go 1.27.0

require github.com/ipfs/kubo v0.43.1

replace github.com/quic-go/quic-go => github.com/quic-go/quic-go v0.60.0

replace github.com/quic-go/webtransport-go => github.com/quic-go/webtransport-go v0.11.1
