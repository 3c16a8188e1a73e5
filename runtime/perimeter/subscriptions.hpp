// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Keeps the stream subscriptions of one client I/O thread, for all protocols. Each subscription has a position in its
/// stream and a credit: the number of bytes that the subscriber is still willing to receive. It has at most one read
/// outstanding at an executor. The next read starts only if credit remains and the connection has little unsent output.
/// A stalled subscriber therefore causes no work.
///
/// A live query is a subscription whose events are the results of a query. After each run of the query, its next read
/// also waits for the client's interval.
///
/// The principals of the credentials file have one pool of subscriptions, and all other clients have another. A client
/// may hold four times as many as its pool has free (a dynamic threshold, as in reply_store.hpp). A subscription that
/// ends frees its place at once. If an executor still has its read, it moves to a third pool until that returns.
///
/// Client I/O thread only.

#include <array>
#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <span>
#include <utility>
#include <vector>

#include "lockstep/wire.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/core/turn_queue.hpp"
#include "runtime/perimeter/client_shares.hpp"
#include "runtime/perimeter/codec.hpp"
#include "runtime/perimeter/connection.hpp"
#include "runtime/perimeter/poll_budget.hpp"

namespace lockstep {

/// Encodes the output of subscriptions in one protocol. Implementations must not call back into Subscriptions.
class StreamSink {
 public:
  /// Sends an event or a status notice to the subscriber. `message` is the event's 16-byte aligned payload, and is
  /// empty for a notice. Returns the credit that an event has used.
  virtual std::size_t write_item(Connection& connection, std::uint64_t id, const wire::StreamItem& item,
                                 std::uint32_t message_type, std::span<const std::byte> message) = 0;
  /// Sends the result of a live query. Returns the credit that it has used, or nullopt if it ends the subscription. A
  /// protocol without live queries need not override this.
  virtual std::optional<std::size_t> write_result(Connection&, std::uint64_t /*id*/, const PageEvent& /*result*/,
                                                  bool /*is_refusal*/) {
    return std::nullopt;
  }
  /// Reports why the subscription has ended. Returns true if the connection must then close.
  [[nodiscard]] virtual bool write_end(Connection& connection, std::uint64_t id, const wire::ErrorBody& error) = 0;

 protected:
  ~StreamSink() = default;
};

class Subscriptions {
 public:
  static constexpr std::uint32_t max_per_connection = 4096;
  /// A client may hold this many even if its pool is full.
  static constexpr std::uint32_t min_per_client = 4;
  /// Subscriptions end once this node has not known a leader for this long, so that subscribers move to another node.
  static constexpr std::int64_t leaderless_limit_ns = 3'000'000'000;
  /// Disables a subscription's own flow control, for protocols that rely on TCP's. Normally, the credit is the number
  /// of bytes that the subscriber is still willing to receive.
  static constexpr std::int64_t unlimited_credit = INT64_MAX / 2;

  struct LiveQuery {
    std::span<const std::byte> message;
    std::uint32_t interval_ms = 0;
  };
  struct Request {
    std::uint64_t id = 0;  ///< Must not be used twice on a connection.
    Address actor = {};
    std::uint32_t stream = 0;  ///< The name_id() of the stream's name, or the message type of `query`.
    StreamStart start = StreamStart::end;
    StreamPosition position = {};
    std::uint64_t principal = 0;
    std::int64_t credit_bytes = unlimited_credit;
    std::optional<LiveQuery> query = {};
  };

  Subscriptions(const Application& application, Intake& intake, const ClientShares& shares, PerimeterMetrics& metrics,
                PollBudget& budget, std::size_t pool_size)
      : application_(application),
        intake_(intake),
        shares_(shares),
        metrics_(metrics),
        budget_(budget),
        pool_size_(pool_size) {}

  /// Call at the start of each poll, with the monotonic time.
  void begin_poll(std::int64_t now_ns);
  /// Returns true once each time that this member falls behind. The caller must then call end_all().
  [[nodiscard]] bool has_fallen_behind();
  /// Ends all subscriptions, because this member has fallen behind. Returns the connections that must close.
  [[nodiscard]] std::vector<Connection*> end_all();

  /// Starts a subscription, or returns the reason for rejecting it. A later poll reports the result to `sink`. On
  /// failure it calls sink.write_end(). On success it calls sink.write_item() with the starting position, before it
  /// delivers any event.
  [[nodiscard]] std::optional<wire::ErrorBody> open(Connection& connection, const Request& request, StreamSink& sink);
  void add_credit(Connection& connection, std::uint64_t id, std::uint32_t bytes);
  void close(Connection& connection, std::uint64_t id);
  void close_all(const Connection& connection);
  /// Returns the principals with the most subscriptions.
  [[nodiscard]] HolderRanking rank_holders() const;

  /// Continues the connection's subscriptions after a send has completed.
  void resume(const Connection& connection);
  /// Returns false if deliver() would discard the events of this reply.
  [[nodiscard]] bool wants_events(const ReplyFrame& reply) const;
  /// Discards a page whose events are wanted, if its connection has too many replies that wait for a conversion.
  /// Returns true if it has. resume() reads the events again.
  [[nodiscard]] bool discard_excess(const ReplyFrame& reply, std::size_t frame_bytes);
  /// Encodes the events that an executor returned for a subscription. Returns true if the connection must close.
  [[nodiscard]] bool deliver(const ReplyFrame& reply, std::span<const std::byte> payload, std::int64_t now_ns);
  /// Asks the executors for the next events of each subscription that is ready for more. Returns the number of reads
  /// sent. Call once per poll.
  int send_reads();
  [[nodiscard]] bool has_unsent_reads() const { return !ready_.empty(); }
  /// Returns the monotonic time by which send_reads() must be called.
  [[nodiscard]] std::int64_t deadline_ns() const { return paced_.empty() ? INT64_MAX : paced_.begin()->first; }

 private:
  using Key = std::pair<RouteId, std::uint64_t>;  // The second part is the subscription's id.
  enum class Pool : std::uint8_t { reserved, shared, ended };
  struct Subscription {
    Connection* connection = nullptr;  // Null in Pool::ended.
    StreamSink* sink = nullptr;        // Null in Pool::ended.
    Address actor = {};
    StreamRead read = {};
    std::int64_t credit_bytes = 0;
    std::uint64_t sent_bytes = 0;
    std::int64_t heartbeat_ns = 0;  // Monotonic time from which the next heartbeat is due.
    bool is_reading = false;        // The next read is queued in `paced_` or `ready_`, or running on an executor.
    std::vector<std::byte> query = {};
    std::int64_t interval_ns = 0;
    std::int64_t due_ns = 0;               // Its time in `paced_`.
    std::size_t discarded_bytes = 0;       // The size of the last page, if the connection had no room for it.
    std::shared_ptr<RateUsage> rate = {};  // Counts this subscription. Null without a rate limit.
    ClientKey client = {};
    Pool pool = Pool::shared;
    Key key = {};
    TurnTaker taker = {};
    TurnLink<Subscription> turn = {};
  };
  using Entry = std::map<Key, Subscription>::iterator;
  /// Sort key that puts a connection's least recently served subscription first, so that subscriptions take turns on a
  /// saturated connection.
  struct BlockedKey {
    RouteId route;
    std::int64_t heartbeat_ns;
    std::uint64_t id;
    friend auto operator<=>(const BlockedKey&, const BlockedKey&) = default;
  };

  static Pool pool_of(const Connection& connection) {
    return connection.identity.is_reserved() ? Pool::reserved : Pool::shared;
  }
  static BlockedKey blocked_key(Entry entry) {
    return {entry->first.first, entry->second.heartbeat_ns, entry->first.second};
  }
  [[nodiscard]] std::optional<wire::ErrorBody> unavailability() const;
  [[nodiscard]] std::optional<wire::ErrorBody> check_stream(const Request& request) const;
  [[nodiscard]] std::optional<wire::ErrorBody> copy_query(const Request& request, Subscription& subscription) const;
  [[nodiscard]] std::optional<wire::ErrorBody> check_share(const Connection& connection) const;
  [[nodiscard]] std::size_t held_by(const ClientKey& client, Pool pool) const;
  void count(const Subscription& subscription, int change);
  [[nodiscard]] std::uint32_t page_limit(const Subscription& subscription) const;
  void schedule(Entry entry);
  void start_read(Entry entry);
  void write_notice(Entry entry, const StreamPage& page, std::span<const std::byte> events);
  void write_events(Entry entry, const StreamPage& page, std::span<const std::byte> events);
  void take_result(Entry entry, const StreamPage& page, std::span<const std::byte> events, bool is_refusal);
  void remove(Entry entry);
  void cancel_unsent_read(Subscription& subscription);

  const Application& application_;
  Intake& intake_;
  const ClientShares& shares_;
  PerimeterMetrics& metrics_;
  PollBudget& budget_;
  std::size_t pool_size_;
  std::map<Key, Subscription> all_;
  std::array<std::size_t, 3> used_ = {};  // By Pool.
  std::map<std::pair<ClientKey, Pool>, std::size_t> held_;
  TurnQueue<Subscription, &Subscription::turn> ready_;
  std::set<std::pair<std::int64_t, Key>> paced_;  // Live queries that wait for the end of their interval.
  std::set<BlockedKey> blocked_;                  // Subscriptions that wait for a send to complete.
  std::int64_t now_ns_ = 0;
  std::optional<std::int64_t> leaderless_since_ns_;
  bool is_behind_ = false;
};

}  // namespace lockstep
