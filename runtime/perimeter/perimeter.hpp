// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Serves the client connections of one thread. It polls the network and the executors' reply rings, and passes what it
/// finds to each connection's codec.
///
///     requests:  Network ──▶ turns ──▶ TLS ──▶ framing ──▶ codec ──▶ Intake ──▶ sequencer
///     replies:   executors ──▶ codec ──▶ Outbox ──▶ Network
///
/// Input and replies share one PollBudget. Backpressure makes input wait, and never drops a sequenced request. Reply
/// rings are always drained, so executors never wait for clients. Each policy has its own class:
///
///     InputScheduler      whose input is next, and what the others wait for
///     ClientShares        how clients share connections, memory and requests in flight
///     FrameTimeouts       how long a client may take for a frame
///     ConversionQueue     the large messages that another thread converts
///     ConnectionCloser    the stages of closing
///     PerimeterShutdown   the end of the thread, with SocketHandover for an upgrade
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
#include <span>
#include <utility>
#include <vector>

#include "base/audit.hpp"
#include "base/error.hpp"
#include "runtime/authentication/authenticator.hpp"
#include "runtime/core/agent.hpp"
#include "runtime/io/ipc_network.hpp"
#include "runtime/perimeter/client_shares.hpp"
#include "runtime/perimeter/client_sockets.hpp"
#include "runtime/perimeter/codec.hpp"
#include "runtime/perimeter/connection.hpp"
#include "runtime/perimeter/connection_closer.hpp"
#include "runtime/perimeter/conversion_queue.hpp"
#include "runtime/perimeter/forwarder.hpp"
#include "runtime/perimeter/frame_timeouts.hpp"
#include "runtime/perimeter/input_scheduler.hpp"
#include "runtime/perimeter/intake.hpp"
#include "runtime/perimeter/native_codec.hpp"
#include "runtime/perimeter/outbox.hpp"
#include "runtime/perimeter/perimeter_shutdown.hpp"
#include "runtime/perimeter/poll_budget.hpp"
#include "runtime/perimeter/rate_limiter.hpp"
#include "runtime/perimeter/socket_handover.hpp"
#include "runtime/perimeter/subscriptions.hpp"
#include "runtime/ring/byte_ring.hpp"

namespace lockstep {

class Perimeter final : public Agent {
 public:
  struct Options {
    bool serves_ipc = false;                            ///< Allows a local listener, for shared-memory clients.
    std::optional<Forwarder::Options> forwarding = {};  ///< Set if the members may stand behind one address.
    std::size_t max_output_bytes = 16U << 20;           ///< A client with more unsent output is disconnected.
    std::size_t max_payload_bytes = 64U << 10;          ///< Maximum payload size of one client message.
    std::int64_t linger_ns = 2'000'000'000;             ///< Time allowed to flush output before closing.
    std::int64_t frame_timeout_ns = 30'000'000'000;     ///< Time allowed to complete a frame, handshake or send.
    /// A longer time between two polls means that the process was suspended, and that input may have waited as long.
    std::int64_t max_poll_gap_ns = INT64_MAX;
    std::size_t max_subscriptions = 65'536;  ///< The size of each pool of Subscriptions.
    PollBudget::Limits budget = {};
    bool converts_on_threads = false;  ///< See ConversionRunner.
    CodecLimits codec;
    ClientShares::Limits shares = {.slots = {.max_connections = 10'000}};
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
  void request_stop(std::int64_t deadline_ns) { shutdown_.request(deadline_ns); }
  /// Like request_stop(), but keeps sockets open, so that an upgrade can hand them to the new executable. Call
  /// take_sockets() after the thread has ended.
  void request_handover(std::int64_t deadline_ns) { shutdown_.request_handover(deadline_ns); }
  [[nodiscard]] ClientSockets take_sockets() { return handover_.take_collected(); }
  /// Takes over the connections of the previous executable after an upgrade. Requests without a session wait until
  /// this node is the leader, but not beyond the monotonic time `leader_by_ns`. Call before do_work().
  void inherit(std::vector<KeptConnection> connections, std::int64_t leader_by_ns) {
    handover_.inherit(std::move(connections), leader_by_ns);
  }
  /// Returns true once shutdown has closed all connections.
  [[nodiscard]] bool stopped() const { return shutdown_.is_stopped(); }

  [[nodiscard]] const PerimeterMetrics& metrics() const { return metrics_; }

  int do_work(const Now& now) override;
  void send_output(std::int64_t steady_ns) override;
  [[nodiscard]] std::int64_t deadline_ns() const override { return deadline_ns_; }
  [[nodiscard]] bool may_have_work() const override;

 private:
  [[nodiscard]] io::Network& with_forwarder(io::Network& network) const {
    return forwarder_ != nullptr ? *forwarder_ : network;
  }

  // The poll.
  [[nodiscard]] bool is_idle() const;
  [[nodiscard]] bool has_replies() const;
  int serve_events(std::span<const io::NetworkEvent> events);
  int serve_all();
  void begin_poll();
  int work_off_backlog();
  int finish_poll();
  void update_deadline();

  // Requests.
  int take_events(std::span<const io::NetworkEvent> events);
  Connection* admit(io::ConnectionId id, Codec& codec);
  void take_slot(Connection& connection);
  void resume_after_send(Connection& connection);
  void on_received(Connection& connection, std::span<const std::byte> bytes);
  void feed(Connection& connection, std::span<const std::byte> bytes);
  void continue_after(Connection& connection, Consumed::Then then);
  void await_input(Connection& connection);
  void update_timeout(Connection& connection, bool has_finished_frame = false);
  void judge_input(Connection& connection, std::size_t consumed_bytes);
  void count_useless(Connection& connection, std::int64_t bytes);

  // Input that needs turns.
  [[nodiscard]] bool may_take_turn() const { return !budget_.is_spent() && !scheduler_.is_node_full(); }
  [[nodiscard]] bool may_go_first(const Connection& connection) const {
    return scheduler_.is_next_in_line(connection) && !budget_.is_spent();
  }
  void take_in_turns(Connection& connection, std::span<const std::byte> bytes);
  int serve_turns();
  int serve_capacity();
  void take_turn(Connection& connection);
  [[nodiscard]] std::size_t begin_turn(Connection& connection, std::span<const std::byte> bytes);
  void unwrap(Connection& connection, std::span<const std::byte> bytes);
  [[nodiscard]] Consumed consume_in_turns(Connection& connection, std::span<const std::byte> bytes);

  // Replies.
  template <bool sends>
  int drain_replies();
  [[nodiscard]] Connection* deliver(std::span<const std::byte> frame);
  void deliver_other(Connection& connection, std::span<const std::byte> frame);
  void count_replies(Connection& connection, Codec::Answered answered);
  void resume_postponed(Connection& connection);
  [[nodiscard]] bool queue_for_conversion(std::span<const std::byte> frame);
  int follow_conversions();

  // Changes of the node that affect its connections.
  void follow_node();
  [[nodiscard]] bool follow_forwarder();
  int follow_tokens();
  void expire(Connection& connection);
  void interrupt_all(Interruption why);
  void adopt_inherited();
  void publish_holders();
  void audit();

  Now now_;  // Time of the current poll.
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
  std::vector<std::unique_ptr<Codec>> codecs_;  // The protocols other than the native one.
  std::vector<Codec*> listeners_;

  InputScheduler scheduler_{network_, intake_, shares_, metrics_.pauses_total, now_};
  FrameTimeouts timeouts_{options_.frame_timeout_ns};
  ConversionQueue conversions_{{connections_, shares_, scheduler_, subscriptions_, budget_, now_},
                               options_.converts_on_threads};
  ConnectionCloser closer_{{context_, connections_, shares_, scheduler_, timeouts_, conversions_, budget_, now_},
                           {options_.max_output_bytes, options_.linger_ns, options_.frame_timeout_ns}};
  SocketHandover handover_{{network_, listeners_, connections_, scheduler_, closer_, outbox_.buffers()}};
  PerimeterShutdown shutdown_{{context_, connections_, shares_, closer_, handover_, forwarder_.get()}};

  std::vector<ByteRing*> replies_;
  std::size_t next_ring_ = 0;    // The entry of replies_ to read first.
  bool is_input_first_ = false;  // Replies have used the whole budget of the last poll.
  bool is_steady_ = false;       // The last poll has left nothing for the next one to do.
  std::int64_t deadline_ns_ = INT64_MAX;
  std::int64_t publish_holders_at_ns_ = 0;
  AuditPacer audits_;

  // may_have_work() reads these fields, possibly on another thread. Relaxed, because Runner orders the accesses.
  std::atomic<std::uint64_t> seen_version_{0};  // Intake::node_version() at the start of the last poll.
  std::atomic<bool> is_blocked_{false};         // Input waits for queue space, an election or a ReadIndex round.
};

}  // namespace lockstep
