// A raw Watch stream, with which tests check single gRPC messages.

package kubernetes

import (
	"context"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"google.golang.org/grpc/metadata"

	"kvd/tests/suite"
)

// streamTimeout limits the use of a stream. It ends a loop that receives messages, but not the expected one.
const streamTimeout = 2 * suite.WaitTimeout

type stream struct {
	pb.Watch_WatchClient
	t        *testing.T
	deadline time.Time
	messages chan *pb.WatchResponse
	// err is the error that ended the stream. It is set before messages is closed.
	err error
}

// openStream opens a Watch stream as the API server does, with `hasleader: true`.
func openStream(t *testing.T, client *kubernetes.Client) *stream {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	ctx = metadata.AppendToOutgoingContext(ctx, "hasleader", "true", "client-api-version", "3.6")
	opened, err := pb.NewWatchClient(client.ActiveConnection()).Watch(ctx)
	suite.Must(t, err)
	s := &stream{
		Watch_WatchClient: opened, t: t, deadline: time.Now().Add(streamTimeout), messages: make(chan *pb.WatchResponse),
	}
	go func() {
		defer close(s.messages)
		for {
			message, err := opened.Recv()
			if err != nil {
				s.err = err
				return
			}
			select {
			case s.messages <- message:
			case <-ctx.Done():
				return
			}
		}
	}()
	return s
}

// openStreamAfterRead opens a stream to a member that has applied all earlier writes. A watch without a start
// revision needs that: a lagging member would send it the events of those writes.
func openStreamAfterRead(t *testing.T) *stream {
	t.Helper()
	client := connectTo(t, suite.Endpoints()[len(suite.Endpoints())-1:])
	_, err := client.Client.Get(t.Context(), pods)
	suite.Must(t, err)
	return openStream(t, client)
}

// poll returns the next message, or nil if none arrives within the timeout.
func (s *stream) poll(timeout time.Duration) *pb.WatchResponse {
	s.t.Helper()
	if time.Now().After(s.deadline) {
		s.t.Fatalf("the stream has not sent the expected messages within %v", streamTimeout)
	}
	select {
	case message := <-s.messages:
		if message == nil {
			s.t.Fatalf("the stream has ended: %v", s.err)
		}
		return message
	case <-time.After(timeout):
		return nil
	}
}

func (s *stream) next() *pb.WatchResponse {
	s.t.Helper()
	message := s.poll(suite.WaitTimeout)
	if message == nil {
		s.t.Fatalf("no message within %v", suite.WaitTimeout)
	}
	return message
}

// requestProgressAndNext requests progress until any message arrives, and returns that message. etcd ignores
// the request while a watch of the stream is unsynced.
func (s *stream) requestProgressAndNext() *pb.WatchResponse {
	s.t.Helper()
	for {
		s.requestProgress()
		if message := s.poll(100 * time.Millisecond); message != nil {
			return message
		}
	}
}

func (s *stream) create(request *pb.WatchCreateRequest) {
	s.t.Helper()
	union := &pb.WatchRequest_CreateRequest{CreateRequest: request}
	suite.Must(s.t, s.Send(&pb.WatchRequest{RequestUnion: union}))
}

func (s *stream) cancel(id int64) {
	s.t.Helper()
	union := &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}
	suite.Must(s.t, s.Send(&pb.WatchRequest{RequestUnion: union}))
}

func (s *stream) requestProgress() {
	s.t.Helper()
	union := &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}
	suite.Must(s.t, s.Send(&pb.WatchRequest{RequestUnion: union}))
}

// watch creates a watch, waits for the response and returns the watch ID.
func (s *stream) watch(request *pb.WatchCreateRequest) int64 {
	s.t.Helper()
	s.create(request)
	created := s.next()
	suite.Equal(s.t, "created", created.Created && !created.Canceled, true)
	return created.WatchId
}

// watchPrefix returns the request with which the API server watches a resource.
func watchPrefix(prefix string, revision int64) *pb.WatchCreateRequest {
	return &pb.WatchCreateRequest{
		Key:           []byte(prefix),
		RangeEnd:      []byte(clientv3.GetPrefixRangeEnd(prefix)),
		StartRevision: revision,
		PrevKv:        true,
	}
}
