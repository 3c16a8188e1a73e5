// SPDX-License-Identifier: Apache-2.0
#include "tools/load/load.hpp"

#include <fmt/format.h>
#include <sys/epoll.h>
#include <unistd.h>
#include <nlohmann/json.hpp>

#include <algorithm>
#include <array>
#include <atomic>
#include <bit>
#include <cerrno>
#include <chrono>
#include <cmath>
#include <condition_variable>
#include <cstdlib>
#include <ctime>
#include <deque>
#include <mutex>
#include <system_error>
#include <thread>
#include <utility>

#include "base/clock.hpp"
#include "base/epoll.hpp"
#include "base/json_text.hpp"
#include "base/text.hpp"
#include "clients/cpp/channel.hpp"
#include "clients/cpp/session.hpp"
#include "clients/cpp/socket.hpp"

namespace lockstep {
namespace {

/// One load generator thread. Connection c of C sends requests c, c + C, c + 2C, …, so no shared queue is needed. The
/// thread sleeps in epoll until a request is due or a reply arrives, unless it spins.
class LoadWorker {
 public:
  /// Creates the worker for connections `thread`, `thread + options.threads`, and so on.
  [[nodiscard]] static Result<std::unique_ptr<LoadWorker>> open(const LoadOptions& options, std::uint32_t thread,
                                                                const LoadAdapters& connections);
  ~LoadWorker();
  LoadWorker(const LoadWorker&) = delete;
  LoadWorker& operator=(const LoadWorker&) = delete;

  /// Runs until all requests complete or are lost. Request 0 is scheduled at steady time `start_ns`.
  void run(std::int64_t start_ns);

  /// Returns this worker's results after run(). elapsed_ns is not set; the caller computes it across all workers.
  [[nodiscard]] const LoadResult& result() const { return result_; }
  [[nodiscard]] std::int64_t last_reply_ns() const { return last_reply_ns_; }
  /// Returns the scheduled send time of the first request after warm-up, or INT64_MAX if there was none.
  [[nodiscard]] std::int64_t measured_from_ns() const { return measured_from_ns_; }
  /// Returns the number of replies so far. Thread-safe. Relaxed ordering suffices, as the count guards no other data.
  [[nodiscard]] std::uint64_t replies() const { return replies_.load(std::memory_order_relaxed); }

 private:
  struct Member {
    LoadAdapter& connection;
    std::uint64_t next_index = 0;  ///< Index of this connection's next request. All connections share one numbering.
    bool is_writable = true;
    bool is_retired = false;  ///< The connection closed or timed out, and its lost requests have been counted.
  };

  explicit LoadWorker(const LoadOptions& options);
  [[nodiscard]] std::int64_t plan_ns(std::uint64_t index) const;
  /// Sends the requests scheduled up to `now_ns`. Returns when the next one is due, or INT64_MAX if none can be sent.
  std::int64_t send_due(std::int64_t now_ns);
  void receive(Member& member);
  void count(const LoadReply& reply, std::int64_t now_ns);
  void record_latency(std::uint64_t latency_ns, std::int64_t now_ns);
  void leave_silent_servers(std::int64_t now_ns);
  void on_closed(Member& member);
  void retire(Member& member);
  void watch(std::size_t index, bool for_write);
  void wait(std::int64_t until_ns);
  [[nodiscard]] bool has_all_replies(const Member& member) const;
  [[nodiscard]] bool is_done() const;
  [[nodiscard]] std::uint64_t in_flight() const;

  LoadOptions options_;
  std::vector<Member> members_;
  int epoll_ = -1;
  std::int64_t start_ns_ = 0;
  double interval_ns_ = 0;  ///< Time between requests, or 0 if there is no target rate.
  std::int64_t measured_from_ns_ = INT64_MAX;
  std::int64_t last_reply_ns_ = 0;
  std::int64_t silent_since_ns_ = 0;  ///< When the current wait for a reply began. Used for the reply timeout.
  std::int64_t left_silent_at_ns_ = 0;
  LoadResult result_;
  std::atomic<std::uint64_t> replies_{0};
};

/// Maximum requests buffered before writing to the socket. Limits how long a request waits in the client.
constexpr int sends_per_flush = 512;
constexpr std::int64_t longest_wait_ns = 100'000'000;

std::int64_t steady_ns() {
  return SystemClock().steady_ns();
}

LoadWorker::LoadWorker(const LoadOptions& options)
    : options_(options), interval_ns_(options.rate > 0 ? 1e9 / options.rate : 0) {}

LoadWorker::~LoadWorker() {
  if (epoll_ >= 0) ::close(epoll_);
}

Result<std::unique_ptr<LoadWorker>> LoadWorker::open(const LoadOptions& options, std::uint32_t thread,
                                                     const LoadAdapters& connections) {
  std::unique_ptr<LoadWorker> worker(new LoadWorker(options));
  worker->epoll_ = ::epoll_create1(EPOLL_CLOEXEC);
  if (worker->epoll_ < 0) return fail(ErrorCode::io, "epoll_create1: " + std::generic_category().message(errno));
  for (std::uint32_t index = thread; index < options.connections; index += options.threads) {
    worker->members_.push_back({*connections[index], index});
    epoll_event event{EPOLLIN, {.u64 = worker->members_.size() - 1}};
    if (::epoll_ctl(worker->epoll_, EPOLL_CTL_ADD, worker->members_.back().connection.descriptor(), &event) != 0)
      return fail(ErrorCode::io, "epoll_ctl: " + std::generic_category().message(errno));
  }
  return worker;
}

void LoadWorker::run(std::int64_t start_ns) {
  start_ns_ = last_reply_ns_ = start_ns;
  while (!is_done()) {
    const std::int64_t now_ns = steady_ns();
    const std::int64_t next_plan_ns = send_due(now_ns);
    if (in_flight() != 0 && now_ns - silent_since_ns_ > options_.reply_timeout_ns) {
      for (Member& member : members_) retire(member);
      break;
    }
    leave_silent_servers(now_ns);
    if (!is_done()) wait(next_plan_ns);
  }
}

/// Reconnects after a fifth of the reply timeout without a reply, so that a frozen member leaves time for the others.
void LoadWorker::leave_silent_servers(std::int64_t now_ns) {
  constexpr std::int64_t shortest_silence_ns = 2'000'000'000;
  const std::int64_t silence_ns = now_ns - std::max(silent_since_ns_, left_silent_at_ns_);
  if (in_flight() == 0 || silence_ns < std::max(shortest_silence_ns, options_.reply_timeout_ns / 5)) return;

  for (Member& member : members_) {
    if (member.is_retired || member.connection.in_flight() == 0) continue;
    member.connection.leave_silent_server();
    if (member.connection.close_reason()) on_closed(member);
  }
  left_silent_at_ns_ = steady_ns();
}

std::int64_t LoadWorker::plan_ns(std::uint64_t index) const {
  return start_ns_ + static_cast<std::int64_t>(static_cast<double>(index) * interval_ns_);
}

std::int64_t LoadWorker::send_due(std::int64_t now_ns) {
  std::int64_t next_plan_ns = INT64_MAX;
  for (std::size_t i = 0; i != members_.size(); ++i) {
    Member& member = members_[i];
    int gathered = 0;
    while (member.next_index < options_.requests && member.connection.can_send() && member.is_writable) {
      const std::int64_t planned_ns = plan_ns(member.next_index);
      const std::int64_t timed_from_ns = interval_ns_ == 0 ? now_ns : planned_ns;
      if (timed_from_ns - start_ns_ >= options_.duration_ns) {
        member.next_index = options_.requests;
        break;
      }
      if (planned_ns > now_ns) {
        next_plan_ns = std::min(next_plan_ns, planned_ns);
        break;
      }
      // A negated timestamp marks a warm-up request, whose latency is not recorded.
      const bool measured = member.next_index >= options_.warmup;
      if (in_flight() == 0) silent_since_ns_ = now_ns;
      if (measured) measured_from_ns_ = std::min(measured_from_ns_, timed_from_ns);
      member.connection.send(member.next_index, measured ? timed_from_ns : -timed_from_ns);
      member.next_index += options_.connections;
      ++result_.sent;
      if (++gathered % sends_per_flush == 0) watch(i, !member.connection.flush());
    }
    if (member.is_writable && gathered % sends_per_flush != 0) watch(i, !member.connection.flush());
    if (member.connection.close_reason()) on_closed(member);
  }
  return next_plan_ns;
}

/// Starts or stops waiting for a connection's socket to become writable. No new requests are sent during that wait.
void LoadWorker::watch(std::size_t index, bool for_write) {
  Member& member = members_[index];
  if (member.is_writable != for_write) return;
  member.is_writable = !for_write;
  epoll_event event{EPOLLIN | (for_write ? std::uint32_t{EPOLLOUT} : 0U), {.u64 = index}};
  ::epoll_ctl(epoll_, EPOLL_CTL_MOD, member.connection.descriptor(), &event);
}

void LoadWorker::wait(std::int64_t until_ns) {
  if (options_.spin) {
    for (Member& member : members_) {
      if (member.is_retired) continue;
      receive(member);
      member.is_writable = member.connection.flush();
    }
    return;
  }
  const std::int64_t left_ns = std::clamp<std::int64_t>(until_ns - steady_ns(), 0, longest_wait_ns);
  std::array<epoll_event, 256> events;
  const int ready = wait_for_epoll(epoll_, events, left_ns);
  for (int i = 0; i < ready; ++i) {
    const epoll_event& event = events[static_cast<std::size_t>(i)];
    Member& member = members_[event.data.u64];
    receive(member);
    // Receiving can also produce output, such as the response to a ping.
    if (member.is_writable || (event.events & EPOLLOUT) != 0) watch(event.data.u64, !member.connection.flush());
  }
}

void LoadWorker::receive(Member& member) {
  member.connection.receive();
  std::int64_t now_ns = 0;
  while (const auto reply = member.connection.next_reply()) {
    if (now_ns == 0) now_ns = steady_ns();
    count(*reply, now_ns);
  }
  if (member.connection.close_reason()) on_closed(member);
}

void LoadWorker::count(const LoadReply& reply, std::int64_t now_ns) {
  const std::int64_t awaited_from_ns = std::max(last_reply_ns_, std::abs(reply.planned_ns));
  result_.longest_silence_ns = std::max(result_.longest_silence_ns, now_ns - awaited_from_ns);

  last_reply_ns_ = silent_since_ns_ = now_ns;
  replies_.fetch_add(1, std::memory_order_relaxed);
  if (reply.planned_ns >= 0) record_latency(static_cast<std::uint64_t>(now_ns - reply.planned_ns), now_ns);
  if (reply.status == LoadReply::Status::ok || reply.status == LoadReply::Status::refused) {
    ++result_.replied;
    if (reply.status == LoadReply::Status::refused) ++result_.refused;
    return;
  }
  ++(reply.status == LoadReply::Status::trapped ? result_.trapped : result_.rejected);
  if (result_.first_error.empty()) result_.first_error = reply.error;
}

void LoadWorker::record_latency(std::uint64_t latency_ns, std::int64_t now_ns) {
  result_.latency_ns.add(latency_ns);

  const auto interval = static_cast<std::size_t>((now_ns - start_ns_) / LoadInterval::length_ns);
  if (interval >= result_.timeline.size()) result_.timeline.resize(interval + 1);
  result_.timeline[interval].merge({1, latency_ns, latency_ns});
}

void LoadWorker::on_closed(Member& member) {
  if (member.is_retired || has_all_replies(member)) return retire(member);
  if (!member.connection.reopen()) return retire(member);

  ++result_.reconnects;
  member.is_writable = false;  // The resent requests go first.
  epoll_event event{EPOLLIN | EPOLLOUT, {.u64 = static_cast<std::uint64_t>(&member - members_.data())}};
  if (::epoll_ctl(epoll_, EPOLL_CTL_ADD, member.connection.descriptor(), &event) != 0) retire(member);
}

/// Stops using a closed or timed-out connection and counts its in-flight requests as lost.
void LoadWorker::retire(Member& member) {
  if (member.is_retired) return;
  member.is_retired = true;
  result_.lost += member.connection.in_flight();
  if (!has_all_replies(member)) {
    const auto reason = member.connection.close_reason();
    result_.disconnected |= reason.has_value();
    const std::string_view problem = member.connection.problem();
    if (result_.ended_by.empty())
      result_.ended_by =
          reason ? std::string(*reason)
                 : fmt::format("no reply within {:g} s{}{}", static_cast<double>(options_.reply_timeout_ns) / 1e9,
                               problem.empty() ? "" : "; ", problem);
  }
  member.next_index = options_.requests;
  ::epoll_ctl(epoll_, EPOLL_CTL_DEL, member.connection.descriptor(), nullptr);
}

std::uint64_t LoadWorker::in_flight() const {
  return result_.sent - result_.replied - result_.rejected - result_.trapped - result_.lost;
}

bool LoadWorker::has_all_replies(const Member& member) const {
  return member.next_index >= options_.requests && member.connection.in_flight() == 0;
}

bool LoadWorker::is_done() const {
  return std::ranges::all_of(members_,
                             [&](const Member& member) { return member.is_retired || has_all_replies(member); });
}

/// One load generator connection. Drives a client::Session and tracks the scheduled time of each in-flight request.
/// Not thread-safe.
class LoadConnection {
 public:
  /// The search for the leader. The connections of a thread share it, so only the first one waits.
  struct Search {
    client::TlsContext tls;
    client::NodeList nodes;
    std::size_t node = 0;
    /// Set once a search has timed out. A reply that another connection has yet to read does not start a new one.
    std::optional<Error> final_error = {};
    // These describe the time since the last reply.
    std::optional<client::Instant> began_at = {};
    std::optional<Error> rejection = {};  ///< The latest error that a node has sent.
    std::optional<Error> failure = {};    ///< The cause of the latest failed attempt.

    [[nodiscard]] Error reason() const { return rejection ? *rejection : *failure; }
  };

  /// Opens a session on the leader. `search` must outlive the connection.
  [[nodiscard]] static Result<LoadConnection> open(const LoadOptions& options, Search& search);

  [[nodiscard]] bool can_send() const {
    return !is_closed() && in_flight_ < depth_ && session_.can_request() &&
           planned_ns_[slot(session_.pending().next_number())] == unused;
  }
  void send(const LoadRequest& request, std::int64_t planned_ns);
  /// Writes buffered output without blocking. Returns false if some remains.
  bool flush();
  /// Closes the session if no requests are in flight.
  void send_goodbye();
  /// Resumes the session on the leader. Returns true on success.
  [[nodiscard]] bool resume();
  void leave_silent_node() {
    has_had_reply_ = false;
    if (!is_closed()) session_.on_disconnected("timed out waiting for a reply");
  }

  struct Reply {
    std::int64_t planned_ns = 0;
    bool is_reply = false;
    bool is_refusal = false;
    wire::ErrorBody error;  ///< The node's error response. Valid only if is_reply is false.
    std::string_view text;  ///< Error message.
  };
  /// Reads available bytes. Call next_reply() to parse them.
  void receive();
  [[nodiscard]] std::optional<Reply> next_reply();

  [[nodiscard]] std::uint32_t in_flight() const { return in_flight_; }
  [[nodiscard]] int descriptor() const { return socket_.descriptor(); }
  /// Returns true if the connection has closed. reason() gives the cause.
  [[nodiscard]] bool is_closed() const { return !session_.is_connected(); }
  [[nodiscard]] const std::string& reason() const { return session_.error().message; }
  /// Returns the latest error that a node has sent since the last reply, or "".
  [[nodiscard]] std::string_view rejection() const {
    return search_.rejection ? search_.rejection->message : std::string_view();
  }

 private:
  LoadConnection(const LoadOptions& options, Search& search)
      : options_(options), search_(search), token_(options.security.token) {}
  [[nodiscard]] Result<void> find_leader(std::chrono::milliseconds attempt_timeout);
  void skip_node(Error failure);
  void record_rejection();
  void end_search();
  [[nodiscard]] Result<void> connect(std::chrono::milliseconds timeout);
  [[nodiscard]] Result<void> handshake(std::chrono::milliseconds timeout, client::Deadline deadline);
  [[nodiscard]] std::size_t slot(std::uint64_t request) const { return request & (planned_ns_.size() - 1); }

  static constexpr std::int64_t unused = INT64_MIN;

  const LoadOptions& options_;
  Search& search_;
  std::size_t node_ = 0;           ///< The index of the latest node in Search::nodes.
  bool has_had_reply_ = false;     ///< On the current connection.
  bool has_lost_session_ = false;  ///< A new session could execute the unanswered requests a second time.
  std::string token_;
  client::ClientSocket socket_{-1};
  client::Session session_;
  std::uint32_t depth_ = 0;
  std::uint32_t in_flight_ = 0;
  std::vector<std::int64_t> planned_ns_;  ///< Scheduled send time of each in-flight request, indexed by slot().
  std::vector<std::byte> scratch_;        ///< For address_frame().
  std::optional<Reply> early_reply_;      ///< A reply that arrived together with the end of a handshake.
};

/// Passed to client::Session as the current time, so its timeouts never fire. LoadWorker has its own reply timeout.
constexpr client::Instant no_time;

/// Limits the time that one silent member can take from a failover.
constexpr std::chrono::milliseconds failover_attempt_timeout{2'000};
/// The pause after each member has been tried. It adds to the measured outage, so it is short during a failover.
std::chrono::milliseconds pause_after(client::Instant::duration outage) {
  return std::chrono::milliseconds(outage < std::chrono::seconds(5) ? 10 : 250);
}

/// Classifies a failed handshake: `incompatible` for a protocol mismatch, `busy` for a retryable rejection.
Error handshake_error(const client::Session& session) {
  const ClientError& error = session.error();
  if (error.code == wire::WireError{}) {
    if (session.state() == client::Session::State::failed)
      return {ErrorCode::incompatible, "server is not a lockstep node"};
    return {ErrorCode::io, error.message};
  }
  if (error.code == wire::WireError::unauthenticated || error.code == wire::WireError::token_expired)
    return {ErrorCode::usage, error.message};
  const bool mismatch = error.code == wire::WireError::version || error.code == wire::WireError::malformed;
  return {mismatch ? ErrorCode::incompatible : ErrorCode::busy, "connection rejected: " + error.message};
}

Result<LoadConnection> LoadConnection::open(const LoadOptions& options, Search& search) {
  LoadConnection connection(options, search);
  connection.session_.add_capabilities(wire::capability_rate_limits);
  if (options.discover) connection.session_.discover_members();
  connection.session_.prepare_request(no_time);
  LOCKSTEP_TRY(connection.find_leader(std::max(failover_attempt_timeout, options.connect_timeout / 5)));
  connection.end_search();

  const wire::HelloOk& node = connection.session_.node();
  connection.depth_ =
      std::max(1U, std::min({options.depth, node.max_in_flight, node.reply_window, std::uint32_t{UINT16_MAX} / 2}));
  connection.planned_ns_.assign(std::bit_ceil(std::size_t{connection.depth_} * 2), unused);
  return connection;
}

bool LoadConnection::resume() {
  if (has_lost_session_ || session_.state() == client::Session::State::failed) return false;

  // A node that has served this connection gets another attempt.
  search_.nodes.learn(session_.take_members());
  if (!has_had_reply_ && node_ == search_.node) skip_node({ErrorCode::io, reason()});

  const auto found = find_leader(failover_attempt_timeout);
  if (!found) session_.on_disconnected(found.error().message);
  return found.has_value();
}

/// Tries the nodes in turn, until one completes the handshake or the search has lasted LoadOptions::connect_timeout.
Result<void> LoadConnection::find_leader(std::chrono::milliseconds attempt_timeout) {
  if (search_.final_error) return std::unexpected(*search_.final_error);
  if (!search_.began_at) search_.began_at = std::chrono::steady_clock::now();
  const client::Deadline deadline = *search_.began_at + options_.connect_timeout;

  std::size_t incompatible_nodes = 0;
  while (!search_.failure || std::chrono::steady_clock::now() < deadline) {
    const auto connected = connect(std::min(attempt_timeout, options_.connect_timeout));
    search_.nodes.learn(session_.take_members());
    if (connected) return {};

    const bool is_incompatible = session_.is_node_incompatible() || socket_.has_tls_mismatch();
    incompatible_nodes = is_incompatible ? incompatible_nodes + 1 : 0;
    const bool is_final =
        connected.error().code == ErrorCode::usage || session_.state() == client::Session::State::failed;
    if (is_final || has_lost_session_ || incompatible_nodes == search_.nodes.size()) return connected;
    skip_node(connected.error());
  }

  const Error reason = search_.reason();
  search_.final_error = Error{
      reason.code, fmt::format("found no leader within {} ms: {}; check the members with `lockstep cluster status`",
                               options_.connect_timeout.count(), reason.message)};
  return std::unexpected(*search_.final_error);
}

/// Moves the search to the next node. Pauses after the last one.
void LoadConnection::skip_node(Error failure) {
  const client::Instant now = std::chrono::steady_clock::now();
  if (!search_.began_at) search_.began_at = now;
  search_.failure = std::move(failure);
  options_.on_wait(search_.reason().message);

  search_.node = (search_.node + 1) % search_.nodes.size();
  if (search_.node == 0) std::this_thread::sleep_for(pause_after(now - *search_.began_at));
}

void LoadConnection::record_rejection() {
  const std::optional<ClientError> rejection = session_.take_rejection();
  if (!rejection) return;

  const auto& [host, port] = search_.nodes[node_].address;
  search_.rejection =
      Error{ErrorCode::busy, fmt::format("{} answered: {}", client::address_text(host, port), rejection->message)};
  options_.on_wait(search_.rejection->message);
}

void LoadConnection::end_search() {
  search_.began_at.reset();
  search_.rejection.reset();
  search_.failure.reset();
  options_.on_wait("");
}

/// Opens or resumes the session on the search's current node. Waits and tries again if its rate limit rejects that.
Result<void> LoadConnection::connect(std::chrono::milliseconds timeout) {
  node_ = search_.node;
  has_had_reply_ = false;
  const auto& [host, port] = search_.nodes[node_].address;
  if (std::string token = options_.security.current_token ? options_.security.current_token() : ""; !token.empty())
    token_ = std::move(token);

  const client::Deadline deadline = std::chrono::steady_clock::now() + timeout;
  for (;;) {
    socket_ = client::ClientSocket(-1);
    auto socket = client::ClientSocket::connect(host, port, deadline);
    if (!socket) {
      session_.on_disconnected(socket.error());
      return fail(ErrorCode::io, std::move(socket.error()));
    }
    socket_ = std::move(*socket);
    socket_.start_tls(search_.tls, host);
    const auto done = handshake(timeout, deadline);
    if (options_.spin) socket_.start_spinning();
    if (done) return {};
    const client::Deadline retry_at = std::chrono::steady_clock::now() + session_.error().retry_after;
    if (session_.error().code != wire::WireError::rate_limited || retry_at >= deadline)
      return fail(done.error().code,
                  fmt::format("handshake with {} failed: {}", client::address_text(host, port), done.error().message));
    std::this_thread::sleep_until(retry_at);
  }
}

Result<void> LoadConnection::handshake(std::chrono::milliseconds timeout, client::Deadline deadline) {
  session_.set_token(token_);
  session_.on_connected();
  while (session_.state() == client::Session::State::handshaking) {
    const bool has_output = !flush();
    if (!is_closed() && !socket_.wait(has_output, deadline)) {
      session_.on_disconnected("the handshake timed out");
      return fail(ErrorCode::io, fmt::format("no reply within {} ms; check that the server is a lockstep node and that "
                                             "its disk is not full (see its log or /status)",
                                             timeout.count()));
    }
    receive();
    early_reply_ = next_reply();
  }
  if (is_closed()) return std::unexpected(handshake_error(session_));
  return {};
}

void LoadConnection::send(const LoadRequest& request, std::int64_t planned_ns) {
  wire::FrameHeader header{.kind = request.kind, .message_type = request.message_type};
  const std::span<const std::byte> payload = client::address_frame(header, request.to, request.payload, scratch_);
  planned_ns_[slot(session_.send(header, payload))] = planned_ns;
  ++in_flight_;
}

void LoadConnection::send_goodbye() {
  if (in_flight_ != 0) return;
  session_.close();
  flush();
}

bool LoadConnection::flush() {
  while (client::write_some(session_, socket_, no_time)) {
  }
  return session_.output().empty();
}

void LoadConnection::receive() {
  if (early_reply_) return;  // Its text points into the input buffer.
  while (client::read_some(session_, socket_, no_time) && socket_.has_buffered_input()) {
  }
}

std::optional<LoadConnection::Reply> LoadConnection::next_reply() {
  if (early_reply_) return std::exchange(early_reply_, std::nullopt);

  while (const auto response = session_.next_response()) {
    // If the session expired, keep counting its requests as in flight, so that the run reports them as lost.
    has_lost_session_ |= response->kind == client::Response::Kind::expired;
    if (!response->was_pending || response->kind == client::Response::Kind::expired) continue;
    --in_flight_;
    has_had_reply_ = true;
    if (search_.began_at || search_.rejection) end_search();
    return Reply{.planned_ns = std::exchange(planned_ns_[slot(response->request)], unused),
                 .is_reply = response->kind == client::Response::Kind::reply,
                 .is_refusal = response->is_refusal,
                 .error = response->error,
                 .text = response->text};
  }
  record_rejection();

  // The other connections of this thread have the same principal, so they lose nothing by the wait.
  const auto has_limited = [&] { return session_.resend_deadline() != client::Instant::max(); };
  if (has_limited()) std::this_thread::sleep_for(session_.resend_deadline() - no_time);
  while (has_limited()) session_.resend_limited(no_time);
  return std::nullopt;
}

using Workers = std::vector<std::unique_ptr<LoadWorker>>;

/// Delay before the first request, so that worker threads can start.
constexpr std::int64_t head_start_ns = 1'000'000;

Result<void> validate(const LoadOptions& options) {
  if (options.connections == 0) return fail(ErrorCode::usage, "connections must be at least 1");
  if (options.threads == 0) return fail(ErrorCode::usage, "threads must be at least 1");
  if (options.depth == 0) return fail(ErrorCode::usage, "depth must be at least 1");
  if (options.requests == 0) return fail(ErrorCode::usage, "requests must be at least 1");
  if (!std::isfinite(options.rate) || options.rate < 0)
    return fail(ErrorCode::usage, "rate must be a positive number of requests per second, or 0 for unlimited");
  if (options.warmup >= options.requests) return fail(ErrorCode::usage, "warmup must be less than requests");
  return {};
}

/// Sends a Workload's requests over the native protocol.
class NativeAdapter final : public LoadAdapter {
 public:
  NativeAdapter(LoadConnection connection, Workload& workload)
      : connection_(std::move(connection)), workload_(workload) {}
  ~NativeAdapter() override { connection_.send_goodbye(); }

  bool can_send() const override { return connection_.can_send(); }
  void send(std::uint64_t index, std::int64_t planned_ns) override {
    connection_.send(workload_.make(index), planned_ns);
  }
  bool flush() override { return connection_.flush(); }
  void receive() override { connection_.receive(); }
  std::optional<LoadReply> next_reply() override {
    const auto reply = connection_.next_reply();
    if (!reply) return std::nullopt;
    if (reply->is_reply)
      return LoadReply{reply->planned_ns, reply->is_refusal ? LoadReply::Status::refused : LoadReply::Status::ok};
    const bool trapped = wire::reports_trap(reply->error.code);
    return LoadReply{reply->planned_ns, trapped ? LoadReply::Status::trapped : LoadReply::Status::rejected,
                     reply->text};
  }
  std::uint32_t in_flight() const override { return connection_.in_flight(); }
  int descriptor() const override { return connection_.descriptor(); }
  std::optional<std::string_view> close_reason() const override {
    if (!connection_.is_closed()) return std::nullopt;
    return connection_.reason();
  }
  bool reopen() override { return connection_.resume(); }
  void leave_silent_server() override { connection_.leave_silent_node(); }
  std::string_view problem() const override { return connection_.rejection(); }

 private:
  LoadConnection connection_;
  Workload& workload_;
};

/// Calls `progress` a few times a second until stopped.
class Reporter {
 public:
  Reporter(const Workers& workers, const std::function<void(std::uint64_t)>& progress)
      : thread_([this, &workers, &progress] {
          std::unique_lock lock(mutex_);
          while (!stopped_.wait_for(lock, std::chrono::milliseconds(200), [this] { return stop_; })) {
            std::uint64_t replied = 0;
            for (const auto& worker : workers) replied += worker->replies();
            progress(replied);
          }
        }) {}
  ~Reporter() {
    {
      const std::lock_guard lock(mutex_);
      stop_ = true;
    }
    stopped_.notify_one();
    thread_.join();
  }

 private:
  std::mutex mutex_;
  std::condition_variable stopped_;
  bool stop_ = false;
  std::thread thread_;
};

/// Returns the number of requests that a run which ended early would still have sent, or 0 if that is unknown.
std::uint64_t count_unsent(const LoadOptions& options, std::uint64_t sent) {
  const double scheduled = std::ceil(options.rate * (static_cast<double>(options.duration_ns) / 1e9));
  const bool ends_by_time = options.rate > 0 && scheduled < static_cast<double>(options.requests);
  const std::uint64_t planned = ends_by_time ? static_cast<std::uint64_t>(scheduled) : options.requests;
  return planned == LoadOptions::unlimited ? 0 : planned - std::min(planned, sent);
}

LoadResult merged(const Workers& workers, const LoadOptions& options) {
  LoadResult all;
  std::int64_t first_ns = INT64_MAX;
  std::int64_t last_ns = 0;
  for (const auto& worker : workers) {
    const LoadResult& part = worker->result();
    all.sent += part.sent;
    all.replied += part.replied;
    all.refused += part.refused;
    all.rejected += part.rejected;
    all.trapped += part.trapped;
    all.lost += part.lost;
    all.latency_ns.merge(part.latency_ns);
    all.disconnected |= part.disconnected;
    if (all.first_error.empty()) all.first_error = part.first_error;
    if (all.ended_by.empty()) all.ended_by = part.ended_by;
    first_ns = std::min(first_ns, worker->measured_from_ns());
    last_ns = std::max(last_ns, worker->last_reply_ns());

    all.reconnects += part.reconnects;
    all.longest_silence_ns = std::max(all.longest_silence_ns, part.longest_silence_ns);
    all.timeline.resize(std::max(all.timeline.size(), part.timeline.size()));
    for (std::size_t i = 0; i != part.timeline.size(); ++i) all.timeline[i].merge(part.timeline[i]);
  }
  if (!all.ended_by.empty()) all.unsent = count_unsent(options, all.sent);
  all.elapsed_ns = last_ns - std::min(first_ns, last_ns);
  return all;
}

}  // namespace

void LoadInterval::merge(const LoadInterval& other) {
  replies += other.replies;
  total_latency_ns += other.total_latency_ns;
  max_latency_ns = std::max(max_latency_ns, other.max_latency_ns);
}

Result<LoadResult> run_load(const LoadOptions& options, const WorkloadFactory& workload,
                            const std::function<void(std::uint64_t replied)>& progress) {
  LOCKSTEP_TRY(validate(options));
  std::vector<std::unique_ptr<Workload>> workloads;
  const auto tls = client::TlsContext::create(options.security);
  if (!tls) return fail(ErrorCode::usage, tls.error());

  std::deque<LoadConnection::Search> searches;
  LoadAdapters connections;
  for (std::uint32_t i = 0; i != options.connections; ++i) {
    if (i < options.threads) {
      workloads.push_back(workload(i));
      searches.push_back({*tls, client::NodeList({options.host, options.port}, options.others)});
    }
    // Connection i runs on thread i % threads, so no workload is shared between threads.
    const std::uint32_t thread = i % options.threads;
    LoadConnection opened = LOCKSTEP_TRY(LoadConnection::open(options, searches[thread]));
    connections.push_back(std::make_unique<NativeAdapter>(std::move(opened), *workloads[thread]));
  }
  return run_load_on(connections, options, progress);
}

Result<LoadResult> run_load_on(const LoadAdapters& connections, LoadOptions options,
                               const std::function<void(std::uint64_t replied)>& progress) {
  options.connections = static_cast<std::uint32_t>(connections.size());
  LOCKSTEP_TRY(validate(options));
  options.threads = std::min(options.threads, options.connections);
  Workers workers;
  for (std::uint32_t thread = 0; thread != options.threads; ++thread) {
    workers.push_back(LOCKSTEP_TRY(LoadWorker::open(options, thread, connections)));
  }
  const std::int64_t start_ns = SystemClock().steady_ns() + head_start_ns;
  {
    std::unique_ptr<Reporter> reporter;
    if (progress) reporter = std::make_unique<Reporter>(workers, progress);
    std::vector<std::thread> threads;
    for (std::size_t i = 1; i < workers.size(); ++i) threads.emplace_back([&, i] { workers[i]->run(start_ns); });
    workers[0]->run(start_ns);
    for (std::thread& thread : threads) thread.join();
  }
  return merged(workers, options);
}

namespace {

struct Percentile {
  const char* name;
  double percent;
};
constexpr std::array<Percentile, 5> percentiles{
    {{"p50", 50}, {"p90", 90}, {"p99", 99}, {"p99.9", 99.9}, {"p99.99", 99.99}}};

double microseconds(std::uint64_t ns) {
  return static_cast<double>(ns) / 1e3;
}

}  // namespace

std::string load_text(const LoadOptions& options, const LoadResult& result) {
  std::string text = fmt::format("{} replies at {:.0f}/s over {}, ", result.replied, result.rate(),
                                 pluralize(options.connections, "connection"));
  text += options.rate > 0 ? fmt::format("target rate {:.0f}/s\n", options.rate)
                           : fmt::format("closed loop, {} in flight each\n", options.depth);
  text += "latency from scheduled send, us:";
  for (const Percentile& p : percentiles)
    text += fmt::format(" {} {:.1f} ", p.name, microseconds(result.latency_ns.percentile(p.percent)));
  text += fmt::format(" max {:.1f}\n", microseconds(result.latency_ns.max()));
  if (result.reconnects != 0)
    text += fmt::format("{}; the longest time without a reply was {} ms\n", pluralize(result.reconnects, "reconnect"),
                        result.longest_silence_ns / 1'000'000);
  if (result.refused != 0) text += fmt::format("{} of the replies were refusals\n", result.refused);
  if (result.rejected + result.trapped != 0)
    text +=
        fmt::format("{} rejected, {} trapped; first error: {}\n", result.rejected, result.trapped, result.first_error);
  if (!result.complete())
    text +=
        fmt::format("INCOMPLETE: {} requests, {} succeeded, {} rejected, {} trapped, {} lost and {} never sent: {}\n",
                    result.sent + result.unsent, result.replied, result.rejected, result.trapped, result.lost,
                    result.unsent, result.ended_by);
  return text;
}

std::string load_json(const LoadOptions& options, const LoadResult& result) {
  nlohmann::json latency;
  for (const Percentile& p : percentiles) latency[p.name] = result.latency_ns.percentile(p.percent);
  latency["max"] = result.latency_ns.max();
  latency["mean"] = result.latency_ns.mean();
  const nlohmann::json report{{"schema", "lockstep.bench/1"},
                              {"requests", result.sent + result.unsent},
                              {"planned_rate", options.rate},
                              {"rate", result.rate()},
                              {"connections", options.connections},
                              {"depth", options.depth},
                              {"threads", options.threads},
                              {"sent", result.sent},
                              {"replied", result.replied},
                              {"refused", result.refused},
                              {"unsent", result.unsent},
                              {"rejected", result.rejected},
                              {"trapped", result.trapped},
                              {"lost", result.lost},
                              {"reconnects", result.reconnects},
                              {"longest_silence_ns", result.longest_silence_ns},
                              {"elapsed_ns", result.elapsed_ns},
                              {"latency_ns", latency},
                              {"first_error", result.first_error},
                              {"ended_by", result.ended_by}};
  return json_text(report);
}

std::string load_timeline_csv(const LoadResult& result) {
  std::string text = "start_ms,replies,mean_latency_ns,max_latency_ns\n";
  std::int64_t start_ms = 0;
  for (const auto& [replies, total_latency_ns, max_latency_ns] : result.timeline) {
    text += replies == 0 ? fmt::format("{},0,,\n", start_ms)
                         : fmt::format("{},{},{},{}\n", start_ms, replies, total_latency_ns / replies, max_latency_ns);
    start_ms += LoadInterval::length_ns / 1'000'000;
  }
  return text;
}

}  // namespace lockstep
