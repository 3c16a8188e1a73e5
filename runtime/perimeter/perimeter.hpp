// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The component that serves client connections. It decodes and validates requests, submits them to the sequencer and
/// routes replies back to their connections.
///
///     requests:  Network ──▶ turns ──▶ TLS ──▶ framing ──▶ codec ──▶ Intake ──▶ sequencer
///     replies:   executors ──▶ codec ──▶ Outbox ──▶ Network
///
/// Input and replies share one PollBudget. Input that does not fit waits, still undecoded, for its connection's turn.
///
/// When the sequencer or an executor is full, connections are paused and later resumed in turn. Backpressure
/// never drops a sequenced request. Reply rings are always drained, so executors never wait for clients.
///
/// A client must finish each frame, and read its replies, within a timeout. ClientShares limits the total resources of
/// all clients. An idle connection stays open unless it is evicted at the connection limit.
///
/// Native-protocol clients use sessions that are stored in the journal, so hello and goodbye complete only when their
/// journal records execute. Other protocols are added as a Codec, and have no such sessions (see frames.hpp).
///
/// One thread calls do_work(), after listen() and add_replies(). request_stop(), stopped() and metrics() are
/// thread-safe.

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <set>
#include <utility>
#include <vector>

#include "base/audit.hpp"
#include "base/error.hpp"
#include "runtime/core/agent.hpp"
#include "runtime/io/ipc_network.hpp"
#include "runtime/perimeter/authenticator.hpp"
#include "runtime/perimeter/client_shares.hpp"
#include "runtime/perimeter/codec.hpp"
#include "runtime/perimeter/connection.hpp"
#include "runtime/perimeter/forwarder.hpp"
#include "runtime/perimeter/intake.hpp"
#include "runtime/perimeter/native_codec.hpp"
#include "runtime/perimeter/outbox.hpp"
#include "runtime/perimeter/poll_budget.hpp"
#include "runtime/perimeter/rate_limiter.hpp"
#include "runtime/perimeter/subscriptions.hpp"
#include "runtime/perimeter/turn_queue.hpp"
#include "runtime/ring/byte_ring.hpp"

namespace lockstep {

class Perimeter final : public Agent {
 public:
  struct Options {
    bool serves_ipc = false;                            ///< Allows a local listener, for shared-memory clients.
    std::optional<Forwarder::Options> forwarding = {};  ///< Set if the members may stand behind one address.
    std::uint32_t max_connections = 10'000;
    std::size_t max_output_bytes = 16U << 20;        ///< A client with more unsent output is disconnected.
    std::size_t max_payload_bytes = 64U << 10;       ///< Maximum payload size of one client message.
    std::int64_t linger_ns = 2'000'000'000;          ///< Time allowed to flush output before closing.
    std::int64_t frame_timeout_ns = 30'000'000'000;  ///< Time allowed to complete a frame, handshake or send.
    /// A longer time between two polls means that the process was suspended, and that input may have waited as long.
    std::int64_t max_poll_gap_ns = INT64_MAX;
    std::size_t max_subscriptions = 65'536;  ///< The size of each pool of Subscriptions.
    PollBudget::Limits budget = {};
    bool converts_on_threads = false;  ///< See ConversionRunner.
    CodecLimits codec;
    ClientShares::Limits shares;
    const ClientAccess* access = nullptr;  ///< TLS and credentials. If null, clients are anonymous and use plaintext.
    TokenChannel* tokens = nullptr;        ///< Required if `access` has a JWKS file.
    const BlockedPrincipals* blocked = nullptr;  ///< If null, no principal is blocked.
    std::shared_ptr<RateTable> rates = {};       ///< If null, no client's rate is limited.
    std::uint64_t node = 1;                      ///< The node id, embedded in RouteIds.
    std::uint64_t route_seed = 0;                ///< Random for each start; see base_route().
    std::uint8_t index = 0;                      ///< Index of this client I/O thread, embedded in RouteIds.
    std::uint64_t schema_id = 0;
    NativeCodec::DrawSecret draw_secret = nullptr;  ///< Generates session secrets. If null, getrandom(2) is used.
  };

  Perimeter(io::Network& network, const Application& application, Intake::Destinations destinations,
            const Options& options);
  Perimeter(const Perimeter&) = delete;
  Perimeter& operator=(const Perimeter&) = delete;

  /// Returns what the constructor of a codec needs.
  [[nodiscard]] const CodecContext& codec_context() const { return context_; }
  /// Accepts clients that use `codec`, or the native protocol if it is null. Returns the bound endpoint.
  [[nodiscard]] Result<io::Endpoint> listen(const io::Endpoint& at, std::unique_ptr<Codec> codec = nullptr);
  /// Lets the clients of the native protocol ask for wire::capability_json.
  void serve_json(std::unique_ptr<PayloadConverter> converter) { native_.serve_json(std::move(converter)); }
  [[nodiscard]] std::size_t listener_count() const { return listeners_.size(); }
  /// Registers the ring buffer through which an executor returns replies.
  void add_replies(ByteRing& ring) { replies_.push_back(&ring); }

  /// Starts a graceful shutdown: stops accepting and reading, waits for in-flight requests until `deadline_ns` (steady
  /// time), then sends goodbye and closes all connections.
  void request_stop(std::int64_t deadline_ns);
  /// Like request_stop(), but keeps sockets open, so that an upgrade can hand them to the new executable. Call
  /// take_sockets() after the thread has ended.
  void request_handover(std::int64_t deadline_ns);
  [[nodiscard]] ClientSockets take_sockets() { return std::move(kept_); }
  /// Takes over the connections of the previous executable after an upgrade. Requests without a session wait until
  /// this node is the leader, but not beyond the monotonic time `leader_by_ns`. Call before do_work().
  void inherit(std::vector<KeptConnection> connections, std::int64_t leader_by_ns);
  /// Returns true once shutdown has closed all connections.
  [[nodiscard]] bool stopped() const { return stopped_.load(std::memory_order_acquire); }

  [[nodiscard]] const PerimeterMetrics& metrics() const { return metrics_; }

  [[nodiscard]] std::string_view name() const override { return "perimeter"; }
  int do_work(const Now& now) override;
  void send_output(std::int64_t steady_ns) override;
  [[nodiscard]] std::int64_t deadline_ns() const override { return deadline_ns_; }
  [[nodiscard]] bool may_have_work() const override;

 private:
  struct Message {
    std::uint32_t type;
    std::span<const std::byte> bytes;
  };

  [[nodiscard]] io::Network& with_forwarder(io::Network& network) const {
    return forwarder_ != nullptr ? *forwarder_ : network;
  }
  [[nodiscard]] bool is_idle() const;
  [[nodiscard]] bool has_replies() const;
  int serve_events(std::span<const io::NetworkEvent> events);
  int serve_all();
  void begin_poll();
  int work_off_backlog();
  int finish_poll();
  void update_deadline();
  [[nodiscard]] bool follow_forwarder();
  int take_events(std::span<const io::NetworkEvent> events);
  Connection* admit(io::ConnectionId id, Codec& codec);
  void on_received(Connection& connection, std::span<const std::byte> bytes);
  void take_in_turns(Connection& connection, std::span<const std::byte> bytes);
  int serve_turns();
  void take_turn(Connection& connection);
  [[nodiscard]] std::size_t begin_turn(Connection& connection, std::span<const std::byte> bytes);
  void unwrap(Connection& connection, std::span<const std::byte> bytes);
  [[nodiscard]] std::span<const std::byte> decrypt(Connection& connection, std::span<const std::byte> bytes);
  void take_input(Connection& connection, std::span<const std::byte> bytes);
  void estimate_wait(Connection& connection);
  void feed(Connection& connection, std::span<const std::byte> bytes);
  [[nodiscard]] Consumed consume_in_turns(Connection& connection, std::span<const std::byte> bytes);
  void await(Connection& connection, Consumed::Then then);
  void await_input(Connection& connection);
  void judge_input(Connection& connection, std::size_t consumed_bytes);
  void count_useless(Connection& connection, std::int64_t bytes);
  void keep_rest(Connection& connection, std::span<const std::byte> rest);
  void hold(Connection& connection, Hold hold);
  void change_hold(Connection& connection, Hold hold);
  void update_pause(Connection& connection);
  int retry_held();
  int follow_conversions();
  void update_frame_deadline(Connection& connection, bool restart);
  template <bool sends>
  int drain_replies();
  [[nodiscard]] Connection* deliver(std::span<const std::byte> frame);
  [[nodiscard]] std::optional<Message> message_to_convert(const Connection& connection,
                                                          std::span<const std::byte> frame) const;
  [[nodiscard]] bool park(std::span<const std::byte> frame);
  int serve_parked();
  void unpark(Connection& connection);
  void deliver_other(Connection* connection, const ReplyFrame& reply, std::span<const std::byte> payload);
  void count_replies(Connection& connection, Codec::Answered answered);
  void resume_postponed(Connection& connection);
  void close_after_replies(Connection& connection);
  void close_after_flush(Connection& connection, ConnectionStage stage = ConnectionStage::flushing);
  void finish_closing();
  void close(Connection& connection);
  void free_resources(Connection& connection);
  void on_closed(Connection& connection, std::span<const std::byte> tls_error);
  void release(Connection& connection);
  void close_timed_out();
  void limit_memory(Connection& connection);
  void reclaim_memory();
  void cut_off(Connection& connection);
  void follow_leadership();
  int follow_tokens();
  void expire(Connection& connection);
  void interrupt_all(Interruption why);
  void step_stop();
  [[nodiscard]] bool release_sockets();
  void release_socket(Connection& connection);
  void adopt_inherited();
  void publish_holders();
  void audit();
  [[nodiscard]] bool has_queue() const { return !held_.empty() && !intake_.is_paused(); }
  [[nodiscard]] bool may_take_turn() const { return !budget_.is_spent() && !has_queue(); }
  [[nodiscard]] bool is_next_in_line(const Connection& connection) const {
    return connection.hold == Hold::none && !connection.must_retry && turns_.empty() && may_take_turn();
  }

  Now now_;  ///< Time of the current poll iteration.
  std::unique_ptr<Forwarder> forwarder_;
  std::unique_ptr<io::IpcNetwork> ipc_;
  Authenticator authenticator_;
  io::Network& network_;
  Options options_;
  PollBudget budget_;
  PerimeterMetrics metrics_;
  ConnectionTable connections_;
  ClientShares shares_;
  Intake intake_;
  Outbox outbox_;
  Subscriptions subscriptions_;
  RateLimiter rates_;
  CodecContext context_;
  NativeCodec native_;
  std::vector<std::unique_ptr<Codec>> codecs_;  ///< The protocols other than the native one.
  std::vector<Codec*> listeners_;
  std::vector<ByteRing*> replies_;
  std::size_t next_ring_ = 0;    ///< The entry of replies_ to read first.
  bool is_input_first_ = false;  ///< Replies have used the whole budget of the last poll.

  // The connections with Hold::turn, Hold::capacity (oldest first) and Hold::rate (by Connection::limited_until_ns).
  TurnQueue<Connection, &Connection::turn> turns_;
  std::vector<Connection*> held_;
  std::set<std::pair<std::int64_t, Connection*>> limited_;

  TurnQueue<Connection, &Connection::turn> conversions_;  ///< The connections with Hold::conversion.
  ConversionRunner request_runner_{options_.converts_on_threads};
  RouteId converting_for_ = RouteId::none;  ///< The connection whose request is in request_runner_.
  ConversionRunner reply_runner_{options_.converts_on_threads};
  TurnQueue<Connection, &Connection::parked_turn> parked_;  ///< The connections with parked replies.
  int polls_without_parked_ = 0;
  std::size_t max_direct_bytes_ = Conversion::max_inline_bytes;  ///< Only a larger reply may have to be parked.
  std::int64_t conversions_due_ns_ = INT64_MAX;                  ///< Monotonic time at which to poll the runners.

  std::vector<Connection*> closing_;  ///< Connections that are flushing or lingering.
  DeadlineList<&Connection::frame_deadline> frames_;
  std::uint64_t in_flight_ = 0;  ///< Requests awaiting a reply, across all connections.
  std::int64_t deadline_ns_ = INT64_MAX;
  std::int64_t publish_holders_at_ns_ = 0;
  bool is_steady_ = false;            ///< The last poll has left nothing for the next one to do.
  std::int64_t suspended_at_ns_ = 0;  ///< Cluster time of the last poll before the latest suspension.
  std::int64_t caught_up_at_ns_ = 0;  ///< Monotonic time by which the input of that period has been received.

  // may_have_work() reads these fields, possibly on another thread. Relaxed, because Runner orders the accesses.
  /// Intake::node_version() at the start of the last poll. It changes when the node pauses, resumes, steps down, or
  /// sees the leader change.
  std::atomic<std::uint64_t> seen_version_{0};
  std::atomic<bool> is_blocked_{false};  ///< Input waits for queue space, an election or a ReadIndex round.

  enum class Stop : std::uint8_t { no, awaiting_replies, closing };
  Stop stop_ = Stop::no;
  std::atomic<std::int64_t> stop_by_ns_{INT64_MAX};  ///< Shutdown deadline. Its release store publishes hands_over_.
  std::atomic<bool> stopped_{false};

  AuditPacer audits_;
  bool hands_over_ = false;
  ClientSockets kept_;
  std::vector<KeptConnection> inherited_;
  /// Just after an upgrade, requests without a session are held back until this node becomes the leader. This is the
  /// deadline for that wait, or INT64_MAX if requests are not being held back.
  std::int64_t leader_by_ns_ = INT64_MAX;
};

}  // namespace lockstep
