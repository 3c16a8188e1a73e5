// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The client side of the protocol (lockstep/wire.hpp) as a state machine without I/O or a clock. Channel, the load
/// generator and the simulator all drive it. Not thread-safe.
///
///                  on_connected()                hello_ok          prepare_request()
///     disconnected ─────────────▶ handshaking ─────────────▶ ready ────────────────▶ opening_session
///                                              resend pending      ◀─── hello_ok ───
///
/// A lost connection or a retryable error returns to `disconnected`. The next handshake resumes the session and resends
/// pending requests with their original numbers, and the node deduplicates them. Other errors lead to `failed`.
///
/// A driver connects as next_attempt() directs, writes output(), reads into input_space(), and calls next_response()
/// until it returns nothing. It closes its connection when is_connected() becomes false. A driver that uses no timeouts
/// may pass a constant time. A driver that asks for capability_rate_limits also calls resend_limited(), which then
/// resends after `overload` too.

#include <algorithm>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <memory>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "clients/cpp/backoff.hpp"
#include "lockstep/address.hpp"
#include "lockstep/client_types.hpp"
#include "lockstep/wire.hpp"

namespace lockstep::client {

using Instant = std::chrono::steady_clock::time_point;

/// Returns `now + timeout`, or Instant::max() if the sum would overflow.
[[nodiscard]] inline Instant deadline_after(Instant now, std::chrono::milliseconds timeout) {
  return timeout < std::chrono::floor<std::chrono::milliseconds>(Instant::max() - now) ? now + timeout : Instant::max();
}

/// Returns true if the error describes the state of a node, so that another node or a later attempt may succeed.
[[nodiscard]] constexpr bool is_node_state(wire::WireError code) {
  using enum wire::WireError;
  return code == not_leader || code == halted || code == behind || code == overload || code == stopping;
}

/// Settings of the search for the leader. ClientOptions documents the timeouts.
struct SearchOptions {
  std::size_t nodes = 1;
  std::chrono::milliseconds connect_timeout{2'000};
  std::chrono::milliseconds silence_timeout{2'000};
  std::chrono::milliseconds longest_pause{5'000};
  std::uint32_t jitter_seed = 0;  ///< See Backoff.
};

struct ConnectAttempt {
  std::size_t node = 0;
  Instant start_at;
  Instant connect_by;
  Instant handshake_by;
};

/// Decides which node a Session connects to, and when. After trying every node once, the search pauses and starts over.
/// The pause is 1/8 of the outage so far, up to 250 ms, until Backoff lengthens it. Not thread-safe.
class LeaderSearch {
 public:
  explicit LeaderSearch(const SearchOptions& options) : options_(options), backoff_(options.jitter_seed) {}

  /// Chooses the node and time of the next connection attempt. After every node has been tried, the search pauses and
  /// starts over. It gives up instead, and returns nothing, if the pause would reach `deadline`.
  [[nodiscard]] std::optional<ConnectAttempt> next(Instant now, Instant deadline) {
    if (now < limited_until_ && deadline <= limited_until_) return std::nullopt;
    if (!searching_) {
      searching_ = true;
      if (redirects_ == 0) begin_outage(now);
      // Once every node has replied not_leader, pause before trying them again.
      tried_ = redirects_ != 0 && redirects_ % options_.nodes == 0 ? options_.nodes : 0;
    }
    Instant start = std::max(now, limited_until_);
    if (tried_ == options_.nodes) {
      start += pause(now);
      tried_ = 0;
      is_first_round_ = false;
      searching_ = start < deadline;
      if (!searching_) return std::nullopt;
    }
    last_start_ = start;
    if (tried_ == 0) round_end_ = std::min(deadline, start + options_.connect_timeout);
    // Split the remaining time equally among the untried nodes. The handshake of a reconnect may take longer than its
    // share, because the node must commit a journal record to resume the session.
    const Instant share = start + (round_end_ - start) / static_cast<int>(options_.nodes - tried_++);
    const Instant resume_by = std::max(share, std::min(deadline, start + options_.silence_timeout));
    if (is_first_round_) return ConnectAttempt{node_, start, share, share};
    const Instant limit = options_.nodes == 1 ? resume_by : start + std::min(resume_by - start, attempt_limit_);
    return ConnectAttempt{node_, start, std::min(share, limit), limit};
  }

  /// Updates the number of nodes to try. The number must not decrease.
  void set_nodes(std::size_t nodes) { options_.nodes = nodes; }
  /// Bounds the time that one silent node can take from a search.
  void limit_attempts(Instant::duration limit) {
    attempt_limit_ = std::max<Instant::duration>(limit, 2 * shortest_pause);
  }
  /// Keeps the pauses so short that a session with this idle time survives the return of its cluster.
  void keep_session(Instant::duration expiry) { session_expiry_ = expiry; }
  /// Gives the next attempts the time of a whole round.
  void start_over() { searching_ = false; }
  void skip_node() { node_ = (node_ + 1) % options_.nodes; }
  void on_handshake() {
    searching_ = false;
    is_first_round_ = false;
  }
  /// Moves to the next node when the current one accepted the handshake but later turned a request away.
  void on_redirect(Instant now) {
    if (redirects_++ == 0) begin_outage(now);
    skip_node();
  }
  /// Handles the end of an established connection. The node gets one more attempt, unless it has sent no reply since
  /// the previous loss.
  void on_loss(Instant now) {
    if (std::exchange(has_lost_connection_, true)) on_redirect(now);
  }
  /// Makes the next attempt wait, when the current node accepted the handshake but then had no room for a request.
  void on_overload(Instant now) {
    if (redirects_ == 0) begin_outage(now);
    redirects_ = options_.nodes;
  }
  /// Makes the next attempt go to the same node, at `until`.
  void on_rate_limit(Instant until) {
    searching_ = false;
    limited_until_ = until;
  }
  void on_reply() {
    redirects_ = 0;
    has_lost_connection_ = false;
    is_overloaded_ = false;
  }
  /// Returns the pause before a request is resent on the same connection after `overload`. It is 1/8 of the time since
  /// the first such error, from 10 ms to 1 s.
  [[nodiscard]] Instant::duration overload_pause(Instant now) {
    using namespace std::chrono_literals;
    if (!std::exchange(is_overloaded_, true)) overloaded_since_ = now;
    return backoff_.jitter(std::clamp<Instant::duration>((now - overloaded_since_) / 8, 10ms, 1s));
  }

  [[nodiscard]] bool is_active() const { return searching_; }
  [[nodiscard]] Instant silence_deadline(Instant silent_since) const { return silent_since + options_.silence_timeout; }

 private:
  static constexpr std::chrono::milliseconds shortest_pause{5};
  static constexpr std::chrono::milliseconds longest_failover_pause{250};

  void begin_outage(Instant now) {
    outage_since_ = now;
    backoff_.reset();
  }
  [[nodiscard]] Instant::duration pause(Instant now) {
    using Duration = Instant::duration;
    const Duration limit = std::min<Duration>(longest_failover_pause, attempt_limit_ / 2);
    const Duration shortest = std::clamp<Duration>((now - outage_since_) / 8, shortest_pause, limit);
    // A client that has been idle since its last attempt has already waited.
    return backoff_.next(shortest,
                         std::min<Duration>(options_.longest_pause, session_expiry_ / 6) - (now - last_start_));
  }

  SearchOptions options_;
  Backoff backoff_;
  std::size_t node_ = 0;
  std::size_t tried_ = 0;      ///< Number of nodes tried since the search last started over.
  std::size_t redirects_ = 0;  ///< Nodes that turned a request away since the last reply. An overload counts for all.
  bool searching_ = false;
  bool is_first_round_ = true;
  bool has_lost_connection_ = false;  ///< Since the last reply.
  bool is_overloaded_ = false;        ///< Since the last reply.
  Instant overloaded_since_;
  Instant outage_since_;
  Instant round_end_;
  Instant last_start_;
  Instant::duration session_expiry_ = Instant::duration::max();
  Instant limited_until_;
  Instant::duration attempt_limit_ = Instant::duration::max();
};

/// Appends an encoded frame to `output`.
inline void append_frame(std::string& output, wire::FrameHeader header, std::span<const std::byte> payload) {
  header.length = static_cast<std::uint32_t>(payload.size());
  output.append(reinterpret_cast<const char*>(&header), sizeof header);
  output.append(reinterpret_cast<const char*>(payload.data()), payload.size());
}

/// Keeps a copy of each unanswered request or query for resending, and assigns them consecutive numbers from 1. Storage
/// is reused, so a steady workload does not allocate. Not thread-safe.
class PendingRequests {
 public:
  /// Stores a copy of the frame and returns its number.
  std::uint64_t add(wire::FrameHeader header, std::span<const std::byte> payload) {
    header.request = next_++;
    header.length = static_cast<std::uint32_t>(payload.size());
    entries_.push_back({header, payloads_.size()});
    payloads_.append(reinterpret_cast<const char*>(payload.data()), payload.size());
    ++size_;
    advance_oldest_request();
    return header.request;
  }
  /// Removes request `number`. Returns false if it was not pending.
  bool erase(std::uint64_t number) {
    if (!contains(number)) return false;
    entries_[index_of(number)].erased = true;
    --size_;
    advance_oldest_request();
    if (entries_.size() > 4 * size_) compact();
    return true;
  }
  /// Appends pending frame `number` to `output`. If the frame is a request, it also tells the node that the replies to
  /// requests below oldest_request() are no longer needed.
  void append_to(std::string& output, std::uint64_t number) const {
    wire::FrameHeader header = at(number).header;
    if (header.kind == wire::FrameKind::request)
      header.ack_distance = static_cast<std::uint16_t>(number - oldest_request_);
    append_frame(output, header, std::as_bytes(std::span(payloads_)).subspan(at(number).offset, header.length));
  }

  /// Counts an attempt that a node may execute. `number` must be pending.
  void count_attempt(std::uint64_t number) { ++entries_[index_of(number)].attempts; }
  /// Notes that the latest attempt has not executed. That says nothing about an earlier one. `number` must be pending.
  void withdraw_attempt(std::uint64_t number) {
    std::uint32_t& attempts = entries_[index_of(number)].attempts;
    if (attempts == 1) attempts = 0;
  }
  /// Returns the number of counted attempts of a pending request, or 0 for anything else.
  [[nodiscard]] std::uint32_t attempts(std::uint64_t number) const {
    return is_request(number) ? at(number).attempts : 0;
  }

  [[nodiscard]] bool contains(std::uint64_t number) const {
    const std::size_t index = index_of(number);
    return index != entries_.size() && entries_[index].header.request == number && !entries_[index].erased;
  }
  /// Returns true if `number` is pending and is not a query.
  [[nodiscard]] bool is_request(std::uint64_t number) const {
    return contains(number) && at(number).header.kind == wire::FrameKind::request;
  }
  /// Returns true if a stale query with a number below `end` is pending.
  [[nodiscard]] bool has_stale_query_before(std::uint64_t end) const {
    return std::ranges::any_of(entries_, [end](const Entry& entry) {
      const bool is_stale = entry.header.kind == wire::FrameKind::query && (entry.header.flags & wire::flag_stale) != 0;
      return is_stale && !entry.erased && entry.header.request < end;
    });
  }
  [[nodiscard]] std::uint32_t payload_bytes(std::uint64_t number) const { return at(number).header.length; }
  [[nodiscard]] bool empty() const { return size_ == 0; }
  [[nodiscard]] std::size_t size() const { return size_; }
  [[nodiscard]] std::size_t stored_bytes() const { return payloads_.size(); }
  [[nodiscard]] std::uint64_t next_number() const { return next_; }
  /// Returns the number of the oldest pending request, ignoring queries, or next_number() if there is none.
  [[nodiscard]] std::uint64_t oldest_request() const { return oldest_request_; }
  /// Returns the distance from the oldest pending request number to the next number, or 0 if no request is pending.
  [[nodiscard]] std::uint64_t window_used() const { return next_ - oldest_request_; }
  /// Returns the numbers of all pending requests and queries in ascending order.
  [[nodiscard]] std::vector<std::uint64_t> numbers() const {
    std::vector<std::uint64_t> found;
    for (const Entry& entry : entries_)
      if (!entry.erased) found.push_back(entry.header.request);
    return found;
  }

 private:
  struct Entry {
    wire::FrameHeader header;
    std::size_t offset = 0;  ///< Start of the payload in payloads_.
    std::uint32_t attempts = 0;
    bool erased = false;
  };

  /// Returns the index of the first entry whose request number is at least `number`.
  [[nodiscard]] std::size_t index_of(std::uint64_t number) const {
    // Numbers are consecutive, so this guess is correct unless compact() has removed a later entry.
    const std::size_t guess = entries_.size() - (next_ - number);
    if (guess < entries_.size() && entries_[guess].header.request == number) return guess;
    const auto found =
        std::ranges::lower_bound(entries_, number, {}, [](const Entry& each) { return each.header.request; });
    return static_cast<std::size_t>(found - entries_.begin());
  }
  [[nodiscard]] const Entry& at(std::uint64_t number) const { return entries_[index_of(number)]; }
  void advance_oldest_request() {
    while (oldest_request_ != next_ &&
           (!contains(oldest_request_) || at(oldest_request_).header.kind != wire::FrameKind::request))
      ++oldest_request_;
  }
  /// Discards the erased entries and their payloads.
  void compact() {
    std::erase_if(entries_, [](const Entry& entry) { return entry.erased; });
    std::size_t bytes = 0;
    for (Entry& entry : entries_) {
      std::memmove(payloads_.data() + bytes, payloads_.data() + entry.offset, entry.header.length);
      entry.offset = bytes;
      bytes += entry.header.length;
    }
    payloads_.resize(bytes);
  }

  std::vector<Entry> entries_;  ///< Sorted by number.
  std::string payloads_;
  std::size_t size_ = 0;
  std::uint64_t oldest_request_ = 1;
  std::uint64_t next_ = 1;
};

struct Frame {
  wire::FrameHeader header;
  std::span<const std::byte> payload;
};

/// Splits a byte stream into frames. Payloads point into the buffer, may be unaligned, and are valid until the next
/// call. Not thread-safe.
class FrameReader {
 public:
  /// Returns a non-empty buffer to read into. Call added() afterwards.
  [[nodiscard]] std::span<std::byte> space() {
    if (begin_ == end_) begin_ = end_ = 0;
    if (capacity_ - end_ < min_space) make_space();
    return {buffer_.get() + end_, capacity_ - end_};
  }
  void added(std::size_t bytes) { end_ += bytes; }
  void clear() { begin_ = end_ = 0; }

  /// Returns the next complete frame, if any.
  [[nodiscard]] std::optional<Frame> next() {
    Frame frame;
    if (end_ - begin_ < sizeof frame.header) return std::nullopt;
    std::memcpy(&frame.header, buffer_.get() + begin_, sizeof frame.header);
    const std::size_t bytes = sizeof frame.header + frame.header.length;
    if (end_ - begin_ < bytes) return std::nullopt;
    frame.payload = {buffer_.get() + begin_ + sizeof frame.header, frame.header.length};
    begin_ += bytes;
    return frame;
  }

 private:
  static constexpr std::size_t min_space = 16 * 1024;

  void make_space() {
    const std::size_t kept = end_ - begin_;
    if (kept + min_space > capacity_ / 2) {
      const std::size_t capacity = (kept + min_space) * 2;
      auto larger = std::make_unique_for_overwrite<std::byte[]>(capacity);
      if (kept != 0) std::memcpy(larger.get(), buffer_.get() + begin_, kept);
      buffer_ = std::move(larger);
      capacity_ = capacity;
    } else {
      std::memmove(buffer_.get(), buffer_.get() + begin_, kept);
    }
    begin_ = 0;
    end_ = kept;
  }

  std::unique_ptr<std::byte[]> buffer_;
  std::size_t capacity_ = 0;
  std::size_t begin_ = 0;
  std::size_t end_ = 0;
};

/// The outcome of a request or query, or an item of a subscription. The views are valid until the next input_space() or
/// on_connected() call.
struct Response {
  enum class Kind : std::uint8_t {
    reply,
    error,
    expired,      ///< The session expired. The request may or may not have executed.
    too_large,    ///< The message exceeds the node's payload limit and was not sent.
    stream_item,  ///< `request` is the id of the subscription.
  };
  Kind kind = Kind::reply;
  bool is_refusal = false;
  bool was_pending = true;  ///< False if the request had already completed or was abandoned.
  std::uint64_t request = 0;
  std::uint64_t seq = 0;  ///< See wire::capability_seq.
  std::uint32_t message_type = 0;
  std::span<const std::byte> payload = {};  ///< May be unaligned.
  wire::ErrorBody error = {};
  std::string_view text = {};  ///< Error message.
  bool spans_upgrade = false;  ///< The request was first sent before the node was upgraded to another release.

  /// Returns the time to wait after the error rate_limited, which is between a millisecond and a minute.
  [[nodiscard]] std::chrono::milliseconds retry_after() const {
    return std::chrono::milliseconds(std::clamp(error.detail, 1U, 60'000U));
  }
  /// Converts an `error`, `expired` or `too_large` response to a ClientError.
  [[nodiscard]] ClientError to_error() const;
};

[[nodiscard]] ClientError make_error(ClientError::Kind kind, std::string message);

/// How many rate-limited frames a client sends again after each wait. Most of a larger group would be limited again.
inline constexpr int limited_frames_per_wait = 32;

/// Follows the node's text of the error token_expired.
inline constexpr const char* no_newer_token = "; the client has no newer token";

class Session {
 public:
  enum class State : std::uint8_t { disconnected, handshaking, ready, opening_session, failed };

  explicit Session(const SearchOptions& options = {}, std::uint16_t min_release = 0)
      : search_(options), min_release_(min_release) {}

  /// Sets the token of later connections. The current connection keeps its token. `is_cached` means that a newer token
  /// may exist, so that no rejection of this one is final.
  void set_token(const std::string& token, bool is_cached = false) {
    next_token_ = token;
    is_token_cached_ = is_cached;
  }
  /// Returns true if a node has reported that the token has expired, and set_token() has not replaced it. The next call
  /// of next_attempt() then leads to `failed`.
  [[nodiscard]] bool needs_token() const { return has_token_expired_ && next_token_ == token_; }
  /// Continues after needs_token(), even if the token is the same. A node may since have learnt its signing key.
  void retry_token() {
    has_token_expired_ = false;
    search_.start_over();
  }

  /// Asks for more wire::Capability bits. Call before the first connection.
  void add_capabilities(std::uint32_t capabilities) { capabilities_ |= capabilities; }

  /// Asks for sessions that expire after this idle time, and that heartbeats keep alive.
  void set_expiry_ms(std::uint32_t expiry_ms) { expiry_ms_ = expiry_ms; }
  /// Returns true if there is a session to keep alive. The caller must then stay connected.
  [[nodiscard]] bool needs_heartbeats() const {
    return id_ != 0 && (node_.capabilities & wire::capability_heartbeats) != 0;
  }
  /// Returns the time at which to call send_heartbeat().
  [[nodiscard]] Instant heartbeat_deadline() const;
  /// Queues a heartbeat. Fails over instead if the node has sent nothing since the previous one.
  void send_heartbeat(Instant now);
  /// See AsyncClient::session_confirmed_until().
  [[nodiscard]] Instant confirmed_until() const { return id_ != 0 ? confirmed_until_ : Instant{}; }

  /// Returns the wire::HelloOk::cluster_tag of the only cluster that this object talks to, or 0 before it has reached
  /// one.
  [[nodiscard]] std::uint64_t cluster_tag() const { return cluster_tag_; }
  /// Adopts the cluster that another connection of the same client has reached.
  void expect_cluster(std::uint64_t tag) { cluster_tag_ = tag; }

  // Sending requests and receiving responses.

  /// Asks the node for a session if there is none, and restarts the idle timer. Queries need no session.
  void prepare_request(Instant now);
  /// Returns true if the session handshake is done and the in-flight limit is not reached. A node that has halted after
  /// repeated handler crashes completes the handshake without granting a session. Requests are sent even then, so
  /// that the node's `halted` error gives the reason. They cannot execute without a session.
  [[nodiscard]] bool can_request() const { return has_room_for(pending_.next_number()); }
  /// Queues a request or query and returns its number. Queued messages move to output() in order. A request stays
  /// queued until the session is open and the request is within reply_window of the oldest unanswered request.
  std::uint64_t send(const wire::FrameHeader& header, std::span<const std::byte> payload);
  /// Returns true if request `number` cannot be sent yet, because it waits for a session or for earlier requests.
  [[nodiscard]] bool is_held(std::uint64_t number) const {
    return !has_room_for(number) && pending_.is_request(number) && !was_sent(number);
  }
  /// Returns true if message `number` may have reached a node.
  [[nodiscard]] bool was_sent(std::uint64_t number) const { return number < first_unsent_; }
  /// Returns true if `number` is a pending request that a node may have executed.
  [[nodiscard]] bool may_have_run(std::uint64_t number) const { return pending_.attempts(number) != 0; }
  void abandon(std::uint64_t request);
  /// Returns the time at which to call resend_limited(), or Instant::max().
  [[nodiscard]] Instant resend_deadline() const { return limited_.empty() ? Instant::max() : resend_at_; }
  /// Resends the messages that the node has answered with `overload`, and the requests that it has answered with
  /// rate_limited but that may have executed earlier. next_response() does not report those errors. New requests wait
  /// until all have been resent.
  void resend_limited(Instant now);
  /// Queues a frame that is not resent after a reconnect. The state must be `ready`.
  void send_once(const wire::FrameHeader& header, std::span<const std::byte> payload) {
    append_frame(output_, header, payload);
  }
  /// Processes input up to the next response.
  [[nodiscard]] std::optional<Response> next_response();
  /// Returns true if the session has been unused for half its expiry time. The caller should then close() it, because
  /// it could expire during the next request and leave the outcome unknown.
  [[nodiscard]] bool is_idle(Instant now) const;
  /// Queues a frame that closes the session and clears the session ID. The caller then writes output() and disconnects.
  void close();

  // Connecting and failing over.

  /// Returns the next connection to try, or nothing if the caller should give up.
  [[nodiscard]] std::optional<ConnectAttempt> next_attempt(Instant now, Instant deadline);
  void on_connected();
  /// Reports a lost connection or a failed attempt.
  void on_disconnected(std::string reason);
  /// Returns the time at which to call fail_over() if the node still has not replied.
  [[nodiscard]] Instant silence_deadline() const {
    return search_.silence_deadline(std::max(silent_since_, resend_at_));
  }
  /// Disconnects and selects the next node.
  void fail_over(std::string reason);
  /// Disconnects from a node that is reachable but rejects the client, and selects the next node. Unlike fail_over(),
  /// this delays the next attempt once every node has rejected the client.
  void leave_node(ClientError cause);
  /// Asks each node for the addresses of the members. take_members() returns each answer once.
  void discover_members() { add_capabilities(wire::capability_members); }
  [[nodiscard]] std::string take_members() { return std::exchange(members_, {}); }
  void set_nodes(std::size_t nodes) { search_.set_nodes(nodes); }

  // Buffers for the caller's socket reads and writes.

  [[nodiscard]] std::string_view output() const { return std::string_view(output_).substr(written_); }
  void on_written(std::size_t bytes, Instant now);
  [[nodiscard]] std::span<std::byte> input_space() { return reader_.space(); }
  void on_read(std::size_t bytes, Instant now);

  [[nodiscard]] State state() const { return state_; }
  [[nodiscard]] bool is_connected() const { return state_ != State::disconnected && state_ != State::failed; }
  [[nodiscard]] bool is_established() const { return state_ == State::ready || state_ == State::opening_session; }
  /// Returns the cause of the latest disconnect or failure.
  [[nodiscard]] const ClientError& error() const { return error_; }
  /// Returns true if the latest connection has ended because the node has another cluster or too old a version.
  [[nodiscard]] bool is_node_incompatible() const { return is_node_incompatible_; }
  /// Returns the latest error of a node that next_response() has not reported, once.
  [[nodiscard]] std::optional<ClientError> take_rejection() { return std::exchange(rejection_, std::nullopt); }
  /// Returns the session ID, or 0 if there is no session.
  [[nodiscard]] std::uint64_t id() const { return id_; }
  /// Returns the latest handshake reply.
  [[nodiscard]] const wire::HelloOk& node() const { return node_; }
  [[nodiscard]] const PendingRequests& pending() const { return pending_; }

 private:
  [[nodiscard]] bool has_room_for(std::uint64_t request) const {
    return (id_ != 0 || (state_ == State::ready && session_requested_)) && limited_.empty() &&
           request - pending_.oldest_request() < std::max(node_.reply_window, 1U);
  }
  void transmit();
  void drop(std::uint64_t request, Response::Kind why);
  void send_attempt(std::uint64_t number);
  [[nodiscard]] bool keep_for_retry(const Response& response);
  void defer(std::uint64_t number, Instant::duration pause);
  void leave_if_drained();
  void reject_node(std::string reason);
  void send_hello(State next, Instant now);
  void on_control_frame(const Frame& frame);
  void on_hello_ok(std::span<const std::byte> payload);
  void on_connection_error(ClientError cause);
  void end_connection(State next, ClientError cause);

  State state_ = State::disconnected;
  LeaderSearch search_;
  std::uint16_t min_release_;
  std::uint32_t capabilities_ = wire::capability_queries;
  std::string next_token_;
  bool is_token_cached_ = false;
  std::uint32_t expiry_ms_ = 0;
  PendingRequests pending_;
  std::uint64_t first_unsent_ = 1;
  /// Requests that the client itself failed, because they are too large or their session expired. next_response() has
  /// yet to report them.
  std::vector<Response> dropped_;
  std::string members_;
  wire::HelloOk node_;
  std::uint64_t payload_limit_ = 0;
  std::uint64_t id_ = 0;
  /// Number of the first request sent since the node was last upgraded, which shows as a changed schema id. If the node
  /// rejects an earlier request, the outcome is unknown, because the previous release may have executed it.
  std::uint64_t first_request_of_release_ = 0;
  bool needs_session_ = false;
  Instant last_request_at_;
  Instant last_heartbeat_at_;  ///< A request does not count, because it may never reach the journal.
  ClientError error_;
  std::optional<ClientError> rejection_;
  Instant confirmed_until_;
  std::uint64_t cluster_tag_ = 0;
  Instant::duration fastest_handshake_ = Instant::duration::max();

  // State of the current connection.
  Instant attempt_at_;
  std::string token_;
  bool has_token_expired_ = false;
  bool is_node_incompatible_ = false;
  /// Set once the node has turned a message away. The connection then stays only for the stale queries in flight.
  std::optional<ClientError> reason_to_leave_;
  std::set<std::uint64_t> limited_;  ///< The requests that wait for resend_limited().
  Instant::duration limited_for_{};
  Instant resend_at_;
  std::vector<Instant> hellos_;  ///< For each unanswered hello, a time before it was sent.
  FrameReader reader_;
  std::string output_;
  std::size_t written_ = 0;  ///< Bytes of output_ already sent.
  bool session_requested_ = false;
  bool awaits_heartbeat_ = false;
  bool awaiting_reply_ = false;  ///< True if a frame has been sent and a reply is expected.
  bool has_abandoned_ = false;   ///< True if a request was abandoned since the node last sent data.
  Instant silent_since_;
};

/// Sets the actor of a frame, and returns the frame's payload. That is `payload`, or a copy in `scratch` that ends with
/// the actor's string key.
[[nodiscard]] inline std::span<const std::byte> address_frame(wire::FrameHeader& header, const Address& actor,
                                                              std::span<const std::byte> payload,
                                                              std::vector<std::byte>& scratch) {
  header.actor_type = actor.type;
  header.key = actor.key;
  if (actor.string_key.empty()) return payload;
  const auto key = actor.string_key.stored().first(actor.string_key.view().size());
  header.flags |= wire::flag_string_key;
  header.key = key.size();
  scratch.resize(payload.size() + key.size());
  std::ranges::copy(key, std::ranges::copy(payload, scratch.begin()).out);
  return scratch;
}

}  // namespace lockstep::client
