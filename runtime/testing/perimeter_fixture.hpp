// SPDX-License-Identifier: Apache-2.0
#pragma once

/// NodeFixture combines a real perimeter (client I/O), sequencer and batch pool with a fake journal and executor. On
/// demand, it commits the finished batches, opens sessions and echoes requests and queries. PerimeterFixture runs it on
/// a FakeNetwork.

#include <algorithm>
#include <cstring>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "lockstep/detail/encode.hpp"
#include "lockstep/wire.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/perimeter/perimeter.hpp"
#include "runtime/sequencer/sequencer.hpp"
#include "runtime/testing/bank_application.hpp"
#include "runtime/testing/fake_network.hpp"

namespace lockstep::testing {

inline constexpr std::uint32_t teller_type = name_id(Teller::name);

/// Encodes a client frame.
inline std::string frame(wire::FrameHeader header, std::string_view payload) {
  header.length = static_cast<std::uint32_t>(payload.size());
  std::string bytes(reinterpret_cast<const char*>(&header), sizeof header);
  return bytes.append(payload);
}

/// Encodes a hello frame, which by default opens a session.
inline std::string hello_frame(const wire::Hello& hello = {.capabilities = wire::capability_sessions}) {
  wire::FrameHeader header;
  header.kind = wire::FrameKind::hello;
  return frame(header, {reinterpret_cast<const char*>(&hello), sizeof hello});
}

inline std::string hello_with(const std::string& token, std::uint32_t capabilities = wire::capability_sessions) {
  const wire::Hello hello{.capabilities = capabilities, .token_bytes = static_cast<std::uint32_t>(token.size())};
  return frame({.kind = wire::FrameKind::hello}, hello_frame(hello).substr(sizeof(wire::FrameHeader)) + token);
}

template <Message M, class... Args>
std::string payload_of(const Args&... args) {
  thread_local MessageBuilder builder(1U << 16);
  const auto bytes = builder.encode<M>(args...);
  return {reinterpret_cast<const char*>(bytes.data()), bytes.size()};
}

template <Message M>
std::string message_frame(wire::FrameKind kind, std::uint64_t request, std::uint64_t key, std::string_view payload,
                          std::uint8_t flags = 0) {
  wire::FrameHeader header;
  header.kind = kind;
  header.flags = flags;
  header.request = request;
  header.message_type = message_id<M>;
  header.actor_type = teller_type;
  header.key = key;
  return frame(header, payload);
}

inline std::string deposit_frame(std::uint64_t request, std::uint64_t key = 1, std::int64_t amount = 5) {
  return message_frame<Deposit>(wire::FrameKind::request, request, key, payload_of<Deposit>(key, amount));
}

/// Encodes the requests 1 to `count`.
inline std::string deposit_frames(std::uint64_t count) {
  std::string bytes;
  for (std::uint64_t request = 1; request <= count; ++request) bytes += deposit_frame(request);
  return bytes;
}

inline std::string query_frame(std::uint64_t request, std::uint8_t flags = 0) {
  return message_frame<GetBalance>(wire::FrameKind::query, request, 6, payload_of<GetBalance>(std::uint64_t{6}), flags);
}

/// A frame received by a client.
struct ReadFrame {
  wire::FrameHeader header;
  std::string payload;
  [[nodiscard]] wire::ErrorBody error() const { return as<wire::ErrorBody>(); }
  template <class Body>
  [[nodiscard]] Body as() const {
    Body body{};
    std::memcpy(&body, payload.data(), std::min(payload.size(), sizeof body));
    return body;
  }
};

inline std::vector<ReadFrame> frames_of(std::string_view bytes) {
  std::vector<ReadFrame> frames;
  while (bytes.size() >= sizeof(wire::FrameHeader)) {
    ReadFrame& read = frames.emplace_back();
    std::memcpy(&read.header, bytes.data(), sizeof read.header);
    LOCKSTEP_ASSERT(bytes.size() >= sizeof read.header + read.header.length, "the node must send only complete frames");
    read.payload = bytes.substr(sizeof read.header, read.header.length);
    bytes.remove_prefix(sizeof read.header + read.header.length);
  }
  LOCKSTEP_ASSERT(bytes.empty(), "the node must send only complete frame headers");
  return frames;
}

/// Makes a PollBudget spent whenever it reads the clock, as on a very slow host.
class SlowHostClock final : public Clock {
 public:
  std::int64_t real_ns() override { return 0; }
  std::int64_t steady_ns() override {
    now_ns_ += 1'000'000'000;
    return now_ns_;
  }

 private:
  std::int64_t now_ns_ = 0;
};

struct NodeFixture {
  struct Options {
    Perimeter::Options perimeter{};
    BatchPool::Options pool{.buffers = 8, .max_batch_bytes = 64U << 10, .executors = 1, .last_index = 0};
    bool with_queries = true;
    Leadership* leadership = nullptr;
    const Application* application = &bank_application();
  };
  NodeFixture(io::Network& network, const Options& options)
      : pool(options.pool),
        sequencer(pool, {}, {.seal_depth = 2, .schema_id = 1}),
        replies(1U << 20),
        queries(1U << 18),
        perimeter(network, *options.application, destinations_of(options), limited(options)) {
    perimeter.add_replies(replies);
  }

  /// Polls the client I/O layer and the sequencer once.
  int poll() {
    const Now now{.real_ns = 1'000'000 + steady_ns, .steady_ns = steady_ns};
    return perimeter.do_work(now) + sequencer.do_work(now);
  }
  void poll_times(int count) {
    for (int i = 0; i != count; ++i) poll();
  }
  void execute_and_poll(int polls) {
    execute();
    poll_times(polls);
  }

  /// Commits all batches that the sequencer has published and replies to their records. Returns the number of requests.
  int execute() { return execute(pool.sealed()); }
  /// Like execute(), but stops before the first batch that contains a request.
  int execute_sessions() {
    std::uint64_t until = executed;
    while (until != pool.sealed() && !has_requests(pool.view(until + 1))) ++until;
    return execute(until);
  }
  int execute(std::uint64_t until) {
    int requests = 0;
    for (std::uint64_t index = executed + 1; index <= until; ++index) {
      const BatchView batch = pool.view(index);
      LOCKSTEP_ASSERT(batch_defect(batch) == std::nullopt, "the sequencer must produce valid batches");
      RecordCursor cursor(batch.payload);
      while (const auto record = cursor.next()) {
        if (record->header->kind == RecordKind::message) {
          send_reply(*record->header, record->payload);
          ++requests;
        } else if (record->header->kind == RecordKind::lookup) {
          send_reply(*record->header, {}, Outcome::rejected, std::to_underlying(wire::WireError::quarantined));
        } else {
          reply_to_session(*record->header);
        }
      }
    }
    executed = until;
    pool.publish_durable(until);
    pool.publish_committed(until);
    pool.publish_executed(0, until);
    return requests;
  }
  /// Echoes pending queries and returns their count.
  int execute_queries() {
    int count = 0;
    for (auto asked = queries.peek(); !asked.empty(); asked = queries.peek(), ++count) {
      QueryFrame query;
      std::memcpy(&query, asked.data(), sizeof query);
      push_reply({query.route, query.request, query.message_type, query.length},
                 asked.subspan(sizeof query, query.length));
      queries.release();
    }
    return count;
  }
  void send_reply(const RecordHeader& record, std::span<const std::byte> payload, Outcome outcome = Outcome::reply,
                  std::uint32_t detail = 0) {
    push_reply({.route = record.requester.is_key()            ? record_prefix(record).route
                         : record.requester.is_deduplicated() ? routes.at(record.requester.session())
                                                              : record.requester.connection(),
                .request = record.request,
                .message_type = record.message_type,
                .length = static_cast<std::uint32_t>(payload.size()),
                .outcome = outcome,
                .detail = detail},
               payload);
  }
  /// Opens, resumes or closes a session without checking its secret.
  void reply_to_session(const RecordHeader& record) {
    const std::uint64_t session = record.requester.is_none() ? record.seq : record.requester.session();
    SessionEvent event = SessionEvent::closed;
    if (record.kind == RecordKind::session_close) {
      routes.erase(session);
    } else if (record.requester.is_none() || routes.contains(session)) {
      event = record.requester.is_none() ? SessionEvent::opened : SessionEvent::resumed;
      routes[session] = record_prefix(record).route;
    } else {
      event = SessionEvent::unknown;
    }
    push_reply({.route = record_prefix(record).route,
                .request = session,
                .outcome = Outcome::session,
                .detail = static_cast<std::uint32_t>(event)},
               {});
  }
  void push_reply(const ReplyFrame& reply, std::span<const std::byte> payload) {
    const std::span<std::byte> to = replies.claim(sizeof reply + payload.size());
    LOCKSTEP_ASSERT(!to.empty(), "the reply ring must have room for the reply");
    std::memcpy(to.data(), &reply, sizeof reply);
    if (!payload.empty()) std::memcpy(to.data() + sizeof reply, payload.data(), payload.size());
    replies.publish();
  }

  BatchPool pool;
  Sequencer sequencer;
  ByteRing replies;
  ByteRing queries;
  Perimeter perimeter;
  /// Returns the number of sequenced requests, excluding session records.
  [[nodiscard]] std::uint64_t stamped() const {
    return sequencer.last_seq() - perimeter.metrics().session_records_total.value();
  }
  std::int64_t steady_ns = 0;
  std::uint64_t executed = 0;
  std::map<std::uint64_t, RouteId> routes;  ///< Maps each open session to its connection.

 private:
  static bool has_requests(const BatchView& batch) {
    RecordCursor cursor(batch.payload);
    while (const auto record = cursor.next()) {
      if (record->header->kind == RecordKind::message) return true;
    }
    return false;
  }
  Intake::Destinations destinations_of(const Options& options) {
    Intake::Destinations made;
    made.sequencer = &sequencer;
    made.leadership = options.leadership;
    if (options.with_queries) {
      made.queries = {&queries};
      made.executor_of = [](const void*, const ShortAddress&) { return 0U; };
    }
    return made;
  }
  static Perimeter::Options limited(const Options& options) {
    Perimeter::Options made = options.perimeter;
    made.max_payload_bytes = std::min<std::size_t>(made.max_payload_bytes,
                                                   options.pool.max_batch_bytes - record_bytes(sizeof(RecordPrefix)));
    return made;
  }
};

/// A few dozen requests fill this pool.
inline constexpr BatchPool::Options small_pool{.buffers = 2, .max_batch_bytes = 4096, .executors = 1, .last_index = 0};

struct FakeNetworkHolder {
  FakeNetwork network;
};

struct PerimeterFixture : FakeNetworkHolder, NodeFixture {
  PerimeterFixture() : PerimeterFixture(Options{}) {}
  explicit PerimeterFixture(const Options& options) : NodeFixture(network, options) {
    LOCKSTEP_ASSERT(perimeter.listen({}).has_value(), "listen must succeed on a fake network");
  }

  /// Connects a client and completes its handshake. Stores the response in `handshake`.
  io::ConnectionId connect_client() {
    const io::ConnectionId client = network.connect();
    send_and_poll(client, hello_frame(), 2);
    execute_and_poll(2);
    handshake = frames_of(network.client_reads(client)).at(0);
    return client;
  }
  /// Sends `bytes` from `client`, then polls `polls` times.
  void send_and_poll(io::ConnectionId client, std::string_view bytes, int polls = 1) {
    network.client_sends(client, bytes);
    poll_times(polls);
  }
  std::vector<ReadFrame> read(io::ConnectionId client) { return frames_of(network.client_reads(client)); }

  ReadFrame handshake;
};

/// A test node with one connected client that has a session.
struct ConnectedClient {
  PerimeterFixture fixture;
  const io::ConnectionId client = fixture.connect_client();
};

}  // namespace lockstep::testing
