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
    if (!is_done()) wait(next_plan_ns);
  }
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
    if (result_.ended_by.empty())
      result_.ended_by =
          reason ? std::string(*reason)
                 : fmt::format("no reply within {:g} s", static_cast<double>(options_.reply_timeout_ns) / 1e9);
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
  /// The search for the leader after a disconnect. The connections of a thread share it, so only the first one waits.
  struct Failover {
    std::size_t node = 0;
    bool has_timed_out = false;
  };

  /// Finds the leader and opens `options.connections` sessions with it. Waits up to 10 s for an election.
  [[nodiscard]] static Result<std::vector<LoadConnection>> open_all(const LoadOptions& options);

  [[nodiscard]] bool can_send() const {
    return !is_closed() && in_flight_ < depth_ && session_.can_request() &&
           planned_ns_[slot(session_.pending().next_number())] == unused;
  }
  void send(const LoadRequest& request, std::int64_t planned_ns);
  /// Writes buffered output without blocking. Returns false if some remains.
  bool flush();
  /// Closes the session if no requests are in flight.
  void send_goodbye();
  /// Resumes the session on the leader. If only one node is known, does so only with a new token. Returns true on
  /// success.
  [[nodiscard]] bool resume(Failover& failover);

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

 private:
  struct Search;
  [[nodiscard]] static Result<LoadConnection> open_on_leader(const LoadOptions& options, Search& search);
  [[nodiscard]] static Result<LoadConnection> open(const LoadOptions& options, Search& search);
  LoadConnection(const LoadOptions& options, client::TlsContext tls, NodeAddress node)
      : options_(options), tls_(std::move(tls)), node_(std::move(node)), token_(options.security.token) {}
  bool refresh_token();
  [[nodiscard]] Result<void> connect(std::chrono::milliseconds timeout);
  [[nodiscard]] Result<void> handshake(client::Deadline deadline);
  [[nodiscard]] std::size_t slot(std::uint64_t request) const { return request & (planned_ns_.size() - 1); }

  static constexpr std::int64_t unused = INT64_MIN;

  const LoadOptions& options_;
  client::TlsContext tls_;
  NodeAddress node_;
  client::NodeList nodes_{{options_.host, options_.port}, options_.others};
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
/// The pause after each member has been tried. It adds to the measured outage.
constexpr std::chrono::milliseconds failover_pause{10};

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

struct LoadConnection::Search {
  client::TlsContext tls;
  client::NodeList nodes;
  std::size_t node = 0;
  std::optional<Error> redirect = {};  ///< The latest not_leader error.
};

Result<std::vector<LoadConnection>> LoadConnection::open_all(const LoadOptions& options) {
  const auto tls = client::TlsContext::create(options.security);
  if (!tls) return fail(ErrorCode::usage, tls.error());
  Search search{*tls, client::NodeList({options.host, options.port}, options.others)};
  std::vector<LoadConnection> connections;
  while (connections.size() != options.connections)
    connections.push_back(LOCKSTEP_TRY(open_on_leader(options, search)));
  return connections;
}

/// Connects to the leader by trying each node in turn. If a node replies not_leader, an election may be in progress, so
/// the search repeats until LoadOptions::connect_timeout.
Result<LoadConnection> LoadConnection::open_on_leader(const LoadOptions& options, Search& search) {
  const client::Deadline deadline = std::chrono::steady_clock::now() + options.connect_timeout;
  search.redirect.reset();
  for (std::size_t tried = 1;; ++tried) {
    auto connection = open(options, search);
    if (connection || connection.error().code == ErrorCode::usage) return connection;
    search.node = (search.node + 1) % search.nodes.size();
    if (tried % search.nodes.size() != 0) continue;
    if (!search.redirect) return connection;
    if (std::chrono::steady_clock::now() >= deadline) return std::unexpected(*search.redirect);
    std::this_thread::sleep_for(std::chrono::milliseconds(50));
  }
}

Result<LoadConnection> LoadConnection::open(const LoadOptions& options, Search& search) {
  LoadConnection connection(options, search.tls, search.nodes[search.node].address);
  connection.refresh_token();
  connection.session_.add_capabilities(wire::capability_rate_limits);
  if (options.discover) connection.session_.discover_members();
  connection.session_.prepare_request(no_time);
  if (const auto connected = connection.connect(options.connect_timeout); !connected) {
    if (connection.session_.error().code == wire::WireError::not_leader) search.redirect = connected.error();
    search.nodes.learn(connection.session_.take_members());
    return std::unexpected(connected.error());
  }
  const wire::HelloOk& node = connection.session_.node();
  connection.depth_ =
      std::max(1U, std::min({options.depth, node.max_in_flight, node.reply_window, std::uint32_t{UINT16_MAX} / 2}));
  connection.planned_ns_.assign(std::bit_ceil(std::size_t{connection.depth_} * 2), unused);
  return connection;
}

/// Returns true if the token has changed.
bool LoadConnection::refresh_token() {
  std::string current = options_.security.current_token ? options_.security.current_token() : "";
  if (current.empty() || current == token_) return false;
  token_ = std::move(current);
  return true;
}

bool LoadConnection::resume(Failover& failover) {
  if (session_.id() == 0) return false;

  // A failed write can hide the error token_expired, so any disconnect may be an expiry.
  const bool has_new_token = refresh_token();
  nodes_.learn(session_.take_members());
  if (nodes_.size() == 1) return has_new_token && connect(options_.connect_timeout);

  const client::Deadline deadline = std::chrono::steady_clock::now() + options_.connect_timeout;
  while (!failover.has_timed_out) {
    node_ = nodes_[failover.node % nodes_.size()].address;
    const auto connected = connect(failover_attempt_timeout);
    if (connected) return true;

    // A new session could execute the unanswered requests a second time.
    const bool has_expired = session_.id() == 0;
    if (has_expired || connected.error().code == ErrorCode::usage) return false;

    nodes_.learn(session_.take_members());
    ++failover.node;
    if (failover.node % nodes_.size() == 0) std::this_thread::sleep_for(failover_pause);
    failover.has_timed_out = std::chrono::steady_clock::now() >= deadline;
  }

  session_.on_disconnected(fmt::format("found no leader within {} ms; check the members with `lockstep cluster status`",
                                       options_.connect_timeout.count()));
  return false;
}

/// Opens or resumes the session. Waits and tries again if the node's rate limit rejects that.
Result<void> LoadConnection::connect(std::chrono::milliseconds timeout) {
  const client::Deadline deadline = std::chrono::steady_clock::now() + timeout;
  for (;;) {
    auto socket = client::ClientSocket::connect(node_.host, node_.port, deadline);
    if (!socket) return fail(ErrorCode::io, std::move(socket.error()));
    socket_ = std::move(*socket);
    socket_.start_tls(tls_, node_.host);
    const auto done = handshake(deadline);
    if (options_.spin) socket_.start_spinning();
    if (done) return {};
    const client::Deadline retry_at = std::chrono::steady_clock::now() + session_.error().retry_after;
    if (session_.error().code != wire::WireError::rate_limited || retry_at >= deadline)
      return fail(done.error().code, fmt::format("handshake with {} failed: {}",
                                                 client::address_text(node_.host, node_.port), done.error().message));
    std::this_thread::sleep_until(retry_at);
  }
}

Result<void> LoadConnection::handshake(client::Deadline deadline) {
  session_.set_token(token_);
  session_.on_connected();
  while (session_.state() == client::Session::State::handshaking) {
    const bool has_output = !flush();
    if (!is_closed() && !socket_.wait(has_output, deadline)) {
      session_.on_disconnected("the handshake timed out");
      return fail(ErrorCode::io, fmt::format("no reply within {} ms; check that the server is a lockstep node and that "
                                             "its disk is not full (see its log or /status)",
                                             options_.connect_timeout.count()));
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
    if (!response->was_pending || response->kind == client::Response::Kind::expired) continue;
    --in_flight_;
    return Reply{.planned_ns = std::exchange(planned_ns_[slot(response->request)], unused),
                 .is_reply = response->kind == client::Response::Kind::reply,
                 .is_refusal = response->is_refusal,
                 .error = response->error,
                 .text = response->text};
  }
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
  NativeAdapter(LoadConnection connection, Workload& workload, LoadConnection::Failover& failover)
      : connection_(std::move(connection)), workload_(workload), failover_(failover) {}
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
  bool reopen() override { return connection_.resume(failover_); }

 private:
  LoadConnection connection_;
  Workload& workload_;
  LoadConnection::Failover& failover_;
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
  std::vector<LoadConnection::Failover> failovers(options.threads);
  LoadAdapters connections;
  auto opened = LOCKSTEP_TRY(LoadConnection::open_all(options));
  for (std::uint32_t i = 0; i != options.connections; ++i) {
    if (i < options.threads) workloads.push_back(workload(i));
    // Connection i runs on thread i % threads, so no workload is shared between threads.
    const std::uint32_t thread = i % options.threads;
    connections.push_back(std::make_unique<NativeAdapter>(std::move(opened[i]), *workloads[thread], failovers[thread]));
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
