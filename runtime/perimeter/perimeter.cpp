// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/perimeter.hpp"

#include <algorithm>
#include <cstring>
#include <utility>

#include "base/log.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/core/genesis.hpp"

namespace lockstep {
namespace {

/// The connection table has this many entries in addition to max_connections, because an evicted connection keeps its
/// entry until the network reports it closed.
constexpr std::uint32_t closing_slots = 128;

/// The new input of one turn. A TLS record of 27 bytes can make the node derive new keys (RFC 8446, 4.6.3).
constexpr std::size_t turn_bytes = 8U << 10U;
constexpr int turn_records = 8;
/// A socket is read while its connection waits for a turn, until this much is unread. That saves two system calls.
constexpr std::size_t max_unread_bytes = 32U << 10U;
/// A connection is closed if it sends this much useless input within the period, and nothing else.
constexpr std::int64_t max_useless_bytes = 256 << 10;
constexpr std::int64_t useless_period_ns = 10'000'000'000;
/// Closing a socket frees resources, so it does not wait for the budget.
constexpr int max_closes_per_poll = 64;

[[gnu::noinline]] void log_tls_failure(std::span<const std::byte> reason) {
  log(LogLevel::debug, "tls", "closed a client connection: {}",
      std::string_view(reinterpret_cast<const char*>(reason.data()), reason.size()));
}

}  // namespace

Perimeter::Perimeter(io::Network& network, const Application& application, Intake::Destinations destinations,
                     const Options& options)
    : forwarder_(options.forwarding ? std::make_unique<Forwarder>(network, now_, *options.forwarding) : nullptr),
      ipc_(options.serves_ipc ? std::make_unique<io::IpcNetwork>(with_forwarder(network)) : nullptr),
      authenticator_(ipc_ != nullptr ? *ipc_ : with_forwarder(network), options.access, options.tokens,
                     options.blocked),
      network_(authenticator_.network()),
      options_(options),
      budget_(options.budget),
      connections_(options.max_connections + closing_slots,
                   base_route(options.node, options.index, options.route_seed)),
      shares_(connections_, options.shares),
      intake_(application, std::move(destinations), options.max_payload_bytes),
      outbox_(network_, options.max_output_bytes, options.frame_timeout_ns),
      subscriptions_(application, intake_, shares_, metrics_, budget_, options.max_subscriptions),
      rates_(options.rates, now_),
      context_{application,    network_, authenticator_, intake_, outbox_,
               subscriptions_, metrics_, options_.codec, rates_,  native_},
      native_(context_, options.schema_id, options.draw_secret != nullptr ? options.draw_secret : secure_random),
      frames_(options.frame_timeout_ns) {}

Result<io::Endpoint> Perimeter::listen(const io::Endpoint& at, std::unique_ptr<Codec> codec) {
  const io::Endpoint bound = LOCKSTEP_TRY(network_.listen(at));
  listeners_.push_back(codec == nullptr ? &native_ : codecs_.emplace_back(std::move(codec)).get());
  if (forwarder_ != nullptr) forwarder_->set_protocol(listeners_.back()->traits.name);
  return bound;
}

void Perimeter::inherit(std::vector<KeptConnection> connections, std::int64_t leader_by_ns) {
  inherited_ = std::move(connections);
  leader_by_ns_ = leader_by_ns;
}

// The poll.

[[gnu::flatten]] int Perimeter::do_work(const Now& now) {
  const bool was_suspended = now.real_ns - now_.real_ns > options_.max_poll_gap_ns && now_.real_ns != 0;
  if (was_suspended) [[unlikely]] {
    suspended_at_ns_ = now_.real_ns;
    caught_up_at_ns_ = now.steady_ns + 1'000'000'000;
  }
  now_ = now;
  if (ipc_ != nullptr) ipc_->set_may_sleep(now.may_sleep);
  if (!is_idle()) return serve_all();
  const std::span<const io::NetworkEvent> events = network_.poll();
  return events.empty() ? 0 : serve_events(events);
}

/// Returns true if only the network can have work for this thread.
[[gnu::always_inline]] inline bool Perimeter::is_idle() const {
  return is_steady_ && now_.steady_ns < deadline_ns_ && stop_by_ns_.load(std::memory_order_relaxed) == INT64_MAX &&
         !authenticator_.has_work(now_) && !may_have_work();
}

bool Perimeter::may_have_work() const {
  return is_blocked_.load(std::memory_order_relaxed) ||
         seen_version_.load(std::memory_order_relaxed) != intake_.node_version() || has_replies() ||
         authenticator_.has_verified_tokens();
}

inline bool Perimeter::has_replies() const {
  for (const ByteRing* ring : replies_)
    if (ring->has_frames()) return true;
  return false;
}

[[gnu::noinline, gnu::flatten]] int Perimeter::serve_events(std::span<const io::NetworkEvent> events) {
  begin_poll();
  int done = take_events(events);
  if (!turns_.empty()) done += serve_turns();
  if (subscriptions_.has_unsent_reads()) done += subscriptions_.send_reads();
  intake_.flush();
  // A spinning thread polls again at once, so a lone request need not wait for the rest.
  if (!now_.may_sleep && done != 0) return done;
  return done + finish_poll();
}

[[gnu::noinline, gnu::flatten]] int Perimeter::serve_all() {
  seen_version_.store(intake_.node_version(), std::memory_order_relaxed);
  begin_poll();
  int done = work_off_backlog();
  done += take_events(network_.poll());
  if (!turns_.empty()) done += serve_turns();
  done += subscriptions_.send_reads();
  intake_.flush();
  return done + finish_poll();
}

inline void Perimeter::begin_poll() {
  budget_.start(now_.steady_ns);
  subscriptions_.begin_poll(now_.steady_ns);
  is_steady_ = false;
}

/// Delivers replies, follows the node's state, and retries the input that had to wait.
int Perimeter::work_off_backlog() {
  if (authenticator_.have_blocks_changed()) [[unlikely]] {
    authenticator_.follow_blocks();
    interrupt_all(Interruption::principal_blocked);
  }
  // A backlog must shrink even while the kernel takes the whole budget of each poll.
  const bool has_waiting_input = !turns_.empty() || !held_.empty();
  if (has_waiting_input) budget_.restart_clock();
  if (subscriptions_.has_fallen_behind()) [[unlikely]]
    for (Connection* const connection : subscriptions_.end_all()) close_after_flush(*connection);
  int done = authenticator_.takes_signed_tokens() ? follow_tokens() : 0;
  if (conversions_due_ns_ != INT64_MAX) done += follow_conversions();
  if (std::exchange(is_input_first_, false) && has_waiting_input) {
    ++done;  // The next poll delivers the replies.
  } else if (has_replies() && !budget_.is_spent()) {
    done += drain_replies</*sends=*/false>();
    is_input_first_ = budget_.is_spent();
  }
  follow_leadership();
  intake_.follow_pause();
  if (intake_.follow_shortage()) interrupt_all(Interruption::disk_full);
  if (authenticator_.follow_credentials()) interrupt_all(Interruption::credential_revoked);
  if (!inherited_.empty()) adopt_inherited();
  done += intake_.release_queries();
  if (authenticator_.has_credentials() && now_.steady_ns >= publish_holders_at_ns_) publish_holders();
  while (!limited_.empty() && limited_.begin()->first <= now_.steady_ns) hold(*limited_.begin()->second, Hold::turn);
  if (!held_.empty()) done += retry_held();
  return turns_.empty() ? done : done + serve_turns();
}

/// Returns 1 if the thread must poll again before it sleeps, and otherwise 0.
[[gnu::noinline, gnu::flatten]] int Perimeter::finish_poll() {
  close_timed_out();
  step_stop();
  if (outbox_.has_output()) outbox_.flush(now_.steady_ns);
  if (!closing_.empty()) finish_closing();
  update_deadline();
  metrics_.connections.set(connections_.count());
  metrics_.memory_bytes.set(shares_.memory_bytes());
  metrics_.sent_bytes_total.set(outbox_.bytes_sent());
  const bool is_blocked =
      !held_.empty() || !turns_.empty() || intake_.is_blocked() || subscriptions_.has_unsent_reads();
  is_blocked_.store(is_blocked, std::memory_order_relaxed);
  if (budget_.is_spent()) metrics_.spent_budgets_total.add();
  const bool has_backlog = budget_.is_spent() || outbox_.has_output();
  is_steady_ = closing_.empty() && !has_backlog && leader_by_ns_ == INT64_MAX;
  if (audits_.is_due()) audit();
  if (forwarder_ != nullptr && follow_forwarder()) return 1;
  return has_backlog || (ipc_ != nullptr && ipc_->wants_poll()) ? 1 : 0;
}

/// Returns true if the thread must poll again before it sleeps.
[[gnu::noinline]] bool Perimeter::follow_forwarder() {
  is_steady_ = false;  // The forwarder's work causes no events here.
  deadline_ns_ = std::min(deadline_ns_, forwarder_->deadline_ns());
  metrics_.forwarded_connections.set(forwarder_->connections());
  if (!forwarder_->take_new_leader()) return forwarder_->wants_poll();

  for (Connection& connection : connections_.all()) {
    if (connection.is_free() || connection.stage != ConnectionStage::open) continue;
    if (ipc_ == nullptr || !ipc_->is_local(connection.id)) close_after_replies(connection);
  }
  return true;
}

/// Sets the time by which this thread must poll again, even without input.
[[gnu::always_inline]] inline void Perimeter::update_deadline() {
  deadline_ns_ = stop_ != Stop::closing ? stop_by_ns_.load(std::memory_order_relaxed) : INT64_MAX;
  deadline_ns_ = std::min({deadline_ns_, leader_by_ns_, frames_.next_ns(), outbox_.deadlines().next_ns()});
  deadline_ns_ =
      std::min({deadline_ns_, authenticator_.deadline_ns(now_), subscriptions_.deadline_ns(), conversions_due_ns_});
  if (!limited_.empty()) deadline_ns_ = std::min(deadline_ns_, limited_.begin()->first);
  if (options_.max_poll_gap_ns != INT64_MAX)
    deadline_ns_ = std::min(deadline_ns_, now_.steady_ns + options_.max_poll_gap_ns / 2);
  for (const Connection* const connection : closing_)
    deadline_ns_ = std::min(deadline_ns_, connection->close_deadline_ns);
}

// Requests.

int Perimeter::take_events(std::span<const io::NetworkEvent> events) {
  int done = static_cast<int>(events.size());
  for (const io::NetworkEvent& event : events) {
    if (event.kind == io::NetworkEventKind::accepted) {
      admit(event.connection, *listeners_[event.listener]);
      continue;
    }
    Connection* const connection = connections_.find(event.connection);
    if (connection == nullptr) continue;  // The connection was rejected on accept.
    switch (event.kind) {
      case io::NetworkEventKind::received:
        on_received(*connection, event.data);
        break;
      case io::NetworkEventKind::sent:
        outbox_.sent(*connection);
        // A thread that reports work polls again before it sleeps. The last send of a reply does not need that poll.
        if (!connection->has_work_after_send()) --done;
        if (connection->subscriptions != 0) subscriptions_.resume(*connection);
        if (connection->postponed.count() != 0) resume_postponed(*connection);
        if (connection->awaits_output && connection->hold == Hold::none) hold(*connection, Hold::turn);
        limit_memory(*connection);
        break;
      case io::NetworkEventKind::closed:
        on_closed(*connection, event.data);
        break;
      case io::NetworkEventKind::connected:
      case io::NetworkEventKind::accepted:
        break;
    }
  }
  return done;
}

/// Registers a new connection. If the node is stopping or has no capacity for it, closes it and returns null.
[[gnu::noinline]] Connection* Perimeter::admit(io::ConnectionId id, Codec& codec) {
  budget_.spend(PollBudget::step_bytes);
  Connection* const connection = stop_ == Stop::no ? connections_.open(id, codec.traits.wants_seq) : nullptr;
  if (connection == nullptr) {
    metrics_.connections_rejected_total.add();
    network_.close(id);
    if (authenticator_.uses_tls()) authenticator_.tls().forget(id);
    return nullptr;
  }
  if (shares_.is_full(options_.max_connections)) {
    for (Connection* const victim : shares_.slot_victims()) {
      metrics_.connections_rejected_total.add();
      close(*victim);
    }
  }
  shares_.add(*connection, network_.endpoints(id).remote.host, now_.steady_ns);
  connection->codec = &codec;
  authenticator_.admit(*connection, ipc_ != nullptr && ipc_->is_local(id));
  metrics_.connections_total.add();
  update_frame_deadline(*connection, true);
  limit_memory(*connection);
  return connection->is_closed() ? nullptr : connection;
}

void Perimeter::on_received(Connection& connection, std::span<const std::byte> bytes) {
  metrics_.received_bytes_total.add(bytes.size());
  connection.timer.receive(now_.steady_ns);
  if (connection.hold == Hold::ignored) return;
  if (connection.waiting_since_ns != 0 || now_.steady_ns < caught_up_at_ns_) [[unlikely]]
    estimate_wait(connection);
  const bool is_plain = connection.tls == TlsState::off && connection.framing == nullptr;
  if (is_plain && is_next_in_line(connection)) [[likely]]
    return take_input(connection, bytes);
  take_in_turns(connection, bytes);
}

/// Decodes new bytes for as long as no other connection waits, and keeps the rest for later turns.
[[gnu::noinline]] void Perimeter::take_in_turns(Connection& connection, std::span<const std::byte> bytes) {
  while (!bytes.empty() && is_next_in_line(connection)) {
    const std::size_t size = begin_turn(connection, bytes);
    unwrap(connection, bytes.first(size));
    bytes = bytes.subspan(size);
  }
  if (bytes.empty() || connection.hold == Hold::ignored) return;
  connection.unread.append(bytes, outbox_);
  if (connection.hold == Hold::none) hold(connection, Hold::turn);
  update_pause(connection);
  limit_memory(connection);
}

/// Gives the rest of the budget to the next client, and to those after it if that one needs less.
[[gnu::noinline]] int Perimeter::serve_turns() {
  if (may_take_turn()) turns_.change_client();
  int done = 0;
  for (; !turns_.empty() && may_take_turn(); ++done) take_turn(turns_.next());
  return done;
}

[[gnu::noinline]] void Perimeter::take_turn(Connection& connection) {
  if (std::exchange(connection.must_retry, false)) {
    feed(connection, connection.pending_input());
    if (connection.conversion != nullptr && !connection.must_retry) {
      connection.conversion.reset();
      limit_memory(connection);
    }
  } else if (connection.withheld_bytes != 0) {
    connection.withheld_bytes -= std::min(connection.withheld_bytes, turn_bytes);
    feed(connection, connection.pending_input());
  } else if (connection.unread.size() != 0) {
    const std::size_t size = begin_turn(connection, connection.unread.front());
    unwrap(connection, connection.unread.take(size));
    connection.unread.release_taken(outbox_);
    limit_memory(connection);
  } else {
    await_input(connection);
    update_frame_deadline(connection, false);
  }
  if (connection.is_disconnected && connection.hold != Hold::turn) close(connection);
}

/// Returns how many of the connection's next `bytes` make one turn. The caller must pass those to unwrap().
std::size_t Perimeter::begin_turn(Connection& connection, std::span<const std::byte> bytes) {
  std::size_t size = std::min(bytes.size(), turn_bytes);
  if (connection.tls != TlsState::off)
    size = authenticator_.tls().scan_records(connection.id, bytes.first(size), turn_records);
  connection.has_filled_turn = size == turn_bytes || size < std::max(bytes.size(), connection.unread.size());
  return size;
}

/// Passes the bytes of one turn through TLS and the framing to the codec.
[[gnu::noinline]] void Perimeter::unwrap(Connection& connection, std::span<const std::byte> bytes) {
  const std::size_t wrapped_bytes = bytes.size();
  if (connection.tls != TlsState::off) bytes = decrypt(connection, bytes);
  if (connection.framing != nullptr && !bytes.empty()) {
    const Framing::Decoded decoded = connection.framing->decode(bytes);
    if (decoded.needs_answer) connection.framing->answer(outbox_.open(connection));
    connection.has_last_input |= decoded.is_last;
    bytes = decoded.bytes;
  }
  // The difference is negative when a TLS record ends that earlier turns have begun.
  count_useless(connection, static_cast<std::int64_t>(wrapped_bytes) - std::ssize(bytes));
  if (connection.hold == Hold::ignored) return;
  if (!bytes.empty()) take_input(connection, bytes);
  if (bytes.empty() || (connection.has_last_input && connection.hold == Hold::none)) {
    await_input(connection);
    update_frame_deadline(connection, false);
  }
  budget_.spend(wrapped_bytes - std::min(wrapped_bytes, bytes.size()));
  budget_.check();
  limit_memory(connection);
}

std::span<const std::byte> Perimeter::decrypt(Connection& connection, std::span<const std::byte> bytes) {
  const io::TlsNetwork::Decrypted decrypted = authenticator_.tls().decrypt(connection.id, bytes);
  if (decrypted.ends_handshake) {
    authenticator_.finish_handshake(connection);
    update_frame_deadline(connection, false);
  }
  return decrypted.bytes;
}

inline void Perimeter::take_input(Connection& connection, std::span<const std::byte> bytes) {
  if (bytes.size() > turn_bytes) connection.withheld_bytes = bytes.size() - turn_bytes;
  if (connection.input.empty()) return feed(connection, bytes);
  connection.input.append(reinterpret_cast<const char*>(bytes.data()), bytes.size());
  feed(connection, connection.pending_input());
}

/// Estimates since when the bytes that have just arrived may have been waiting in the kernel.
[[gnu::noinline]] void Perimeter::estimate_wait(Connection& connection) {
  // Bytes that waited during a pause arrive directly after it.
  constexpr std::int64_t catch_up_ns = 100'000'000;
  if (now_.steady_ns < caught_up_at_ns_) {
    if (connection.waiting_since_ns == 0) connection.waiting_since_ns = suspended_at_ns_;
    return;
  }
  const bool has_caught_up = connection.hold == Hold::none && now_.steady_ns - connection.resumed_at_ns > catch_up_ns &&
                             connection.input.empty();
  if (has_caught_up) connection.waiting_since_ns = 0;
}

/// Lets the codec consume `bytes`, keeps the rest, and pauses or closes the connection as the codec asks.
[[gnu::noinline, gnu::flatten]] void Perimeter::feed(Connection& connection, std::span<const std::byte> bytes) {
  if (leader_by_ns_ != INT64_MAX && !connection.codec->traits.has_sessions) [[unlikely]] {
    keep_rest(connection, bytes);
    return await(connection, Consumed::Then::wait_capacity);
  }
  const std::uint32_t in_flight_before = connection.in_flight;
  const bool had_no_input = connection.input.empty() && !connection.state;
  connection.allowance =
      std::min(connection.codec->traits.max_in_flight, shares_.allowance(connection, in_flight_, now_.steady_ns));
  if (connection.postponed.count() != 0) connection.allowance = 0;  // No request may overtake a postponed query.
  const Consumed consumed = connection.withheld_bytes == 0 ? connection.codec->consume(connection, bytes, now_)
                                                           : consume_in_turns(connection, bytes);
  budget_.spend(PollBudget::step_bytes + consumed.bytes);
  // The next request is still in the kernel, where it has waited only since the current pause began.
  const bool has_cleared_backlog = connection.waiting_since_ns != 0 && consumed.bytes != 0 &&
                                   consumed.bytes == bytes.size() && connection.unread.size() == 0;
  if (has_cleared_backlog) [[unlikely]]
    connection.waiting_since_ns =
        connection.hold == Hold::none ? 0 : now_.real_ns - (now_.steady_ns - connection.paused_at_ns);
  in_flight_ += connection.in_flight - in_flight_before;
  connection.timer.start(connection.in_flight - in_flight_before);
  keep_rest(connection, bytes.subspan(consumed.bytes));
  connection.awaits_output = consumed.then == Consumed::Then::wait_output;
  if (consumed.then != Consumed::Then::more)
    await(connection, consumed.then);
  else if (connection.hold != Hold::none || connection.withheld_bytes != 0 || connection.limited_until_ns != 0)
    await_input(connection);
  if (connection.in_flight != in_flight_before)
    connection.useless_bytes = 0;
  else if (consumed.bytes != 0)
    judge_input(connection, consumed.bytes);
  // Only a finished request restarts the timeout. The commands of a transaction count as one frame, so that a client
  // cannot hold their memory for ever by adding one now and then.
  const bool has_finished_frame =
      consumed.bytes != 0 && (connection.in_flight != in_flight_before || !connection.has_unfinished_request());
  update_frame_deadline(connection, has_finished_frame);
  if (consumed.bytes != 0) {
    ++connection.usage.uses;
    connection.usage.last_use_ns = now_.steady_ns;
  }
  const bool has_used_no_buffer = had_no_input && connection.input.empty() && !connection.dirty && !connection.state;
  if (!has_used_no_buffer) limit_memory(connection);
}

/// Offers the codec all but the withheld bytes. Offers it those too, turn by turn, while no other connection waits.
[[gnu::noinline, gnu::flatten]] Consumed Perimeter::consume_in_turns(Connection& connection,
                                                                     std::span<const std::byte> bytes) {
  for (std::size_t used = 0;; connection.withheld_bytes -= std::min(connection.withheld_bytes, turn_bytes)) {
    const auto offered = bytes.first(bytes.size() - connection.withheld_bytes).subspan(used);
    const Consumed consumed = connection.codec->consume(connection, offered, now_);
    used += consumed.bytes;
    const bool wants_more = consumed.then == Consumed::Then::more && connection.limited_until_ns == 0;
    if (!wants_more || connection.withheld_bytes == 0 || !turns_.empty() || !budget_.check())
      return {used, consumed.then};
  }
}

/// Pauses or closes the connection as its codec has asked.
[[gnu::noinline]] void Perimeter::await(Connection& connection, Consumed::Then then) {
  using Then = Consumed::Then;
  connection.must_retry = then != Then::more;
  switch (then) {
    case Then::more:
      return await_input(connection);
    case Then::wait_output:
      return hold(connection, Hold::none);
    case Then::wait_capacity:
      return hold(connection, Hold::capacity);
    case Then::wait_replies:
      return hold(connection, Hold::replies);
    case Then::wait_token:
      return hold(connection, Hold::token);
    case Then::wait_conversion:
      conversions_due_ns_ = now_.steady_ns;
      return hold(connection, Hold::conversion);
    case Then::close_after_replies:
      return close_after_replies(connection);
    case Then::linger:
      return close_after_flush(connection, ConnectionStage::lingering);
    case Then::close_after_flush:
      return close_after_flush(connection);
  }
}

/// Arranges for more input, after the codec has seen all that it was offered.
[[gnu::noinline]] void Perimeter::await_input(Connection& connection) {
  if (connection.limited_until_ns > now_.steady_ns) return hold(connection, Hold::rate);
  connection.limited_until_ns = 0;
  if (connection.backlog_bytes() != 0) return hold(connection, Hold::turn);
  if (connection.has_last_input) return close_after_flush(connection);
  hold(connection, Hold::none);
}

/// Decides whether input that has submitted nothing was of any use. A large frame counts as one turn.
[[gnu::noinline]] void Perimeter::judge_input(Connection& connection, std::size_t consumed_bytes) {
  const bool has_fault = std::exchange(connection.has_fault, false);
  if (has_fault || !connection.authenticated)
    count_useless(connection, static_cast<std::int64_t>(std::min(consumed_bytes, turn_bytes)));
  else
    connection.useless_bytes = 0;
}

void Perimeter::count_useless(Connection& connection, std::int64_t bytes) {
  if (connection.useless_bytes <= 0 || now_.steady_ns - connection.useless_since_ns > useless_period_ns) {
    connection.useless_bytes = 0;
    connection.useless_since_ns = now_.steady_ns;
  }
  connection.useless_bytes += bytes;
  if (connection.useless_bytes <= max_useless_bytes || connection.hold == Hold::ignored) return;
  metrics_.useless_total.add();
  connection.set_close_code(CloseCode::policy_violation);
  close_after_replies(connection);
}

void Perimeter::keep_rest(Connection& connection, std::span<const std::byte> rest) {
  if (rest.empty()) {
    if (connection.input.empty()) return;
    connection.decoded_bytes = 0;
    return outbox_.release_buffer(connection.input);
  }
  if (connection.input.empty()) {
    outbox_.provide_buffer(connection.input);
    connection.input.append(reinterpret_cast<const char*>(rest.data()), rest.size());
  } else {
    // Moving the rest after each few commands of a long pipeline would take quadratic time.
    connection.decoded_bytes = connection.input.size() - rest.size();
    if (connection.decoded_bytes >= rest.size()) connection.drop_decoded_input();
  }
}

/// Sets the connection's pause state and updates the network and the queues to match.
void Perimeter::hold(Connection& connection, Hold hold) {
  if (connection.hold != hold) change_hold(connection, hold);
}

[[gnu::noinline]] void Perimeter::change_hold(Connection& connection, Hold hold) {
  const Hold before = std::exchange(connection.hold, hold);
  LOCKSTEP_ASSERT(before != Hold::ignored, "input that was ignored must not be resumed");
  if (before == Hold::none) {
    connection.paused_at_ns = now_.steady_ns;
    if (connection.waiting_since_ns == 0) connection.waiting_since_ns = now_.real_ns;
  }
  if (hold == Hold::none) {
    connection.paused_ns += now_.steady_ns - connection.paused_at_ns;
    connection.resumed_at_ns = now_.steady_ns;
  }
  if (hold == Hold::ignored) frames_.stop(connection);
  if (before == Hold::turn) turns_.remove(connection);
  if (before == Hold::conversion) conversions_.remove(connection);
  if (before == Hold::capacity) std::erase(held_, &connection);
  if (before == Hold::rate) limited_.erase({connection.limited_until_ns, &connection});
  if (hold == Hold::turn) turns_.push(connection, shares_.client_of(connection));
  if (hold == Hold::conversion) conversions_.push(connection, shares_.client_of(connection));
  if (hold == Hold::capacity) held_.push_back(&connection);
  if (hold == Hold::rate) limited_.emplace(connection.limited_until_ns, &connection);
  update_pause(connection);
}

/// Stops or resumes reading the connection's socket.
void Perimeter::update_pause(Connection& connection) {
  const bool is_short_wait = connection.hold == Hold::turn && !connection.is_paused && !has_queue() &&
                             connection.unread.size() <= max_unread_bytes;
  const bool reads = connection.hold == Hold::none || is_short_wait || connection.stage == ConnectionStage::lingering;
  if (connection.is_paused != reads || connection.is_disconnected) return;
  connection.is_paused = !reads;
  if (!reads && connection.hold != Hold::ignored) metrics_.holds_total.add();
  reads ? network_.resume(connection.id) : network_.pause(connection.id);
}

/// Retries the connections that wait for capacity, in order, until one makes no progress.
[[gnu::noinline]] int Perimeter::retry_held() {
  int done = 0;
  for (; !held_.empty() && !budget_.is_spent(); ++done) {
    Connection& connection = *held_.front();
    const std::size_t bytes_before = connection.pending_input().size();
    take_turn(connection);
    if (connection.hold != Hold::capacity) continue;
    if (connection.pending_input().size() == bytes_before) break;
    hold(connection, Hold::turn);  // It has had its share of the capacity.
  }
  return done;
}

/// Collects the finished conversions, and starts those of the next clients.
[[gnu::noinline]] int Perimeter::follow_conversions() {
  constexpr std::int64_t poll_interval_ns = 200'000;
  if (!request_runner_.is_busy() && !conversions_.empty()) {
    conversions_.change_client();
    const Connection& next = conversions_.next();
    converting_for_ = next.route;
    request_runner_.start(next.conversion);
  }
  int done = reply_runner_.poll() ? 1 : 0;
  done += serve_parked();
  if (request_runner_.poll()) {
    Connection* const connection = connections_.find(converting_for_);
    if (connection != nullptr && connection->hold == Hold::conversion) hold(*connection, Hold::turn);
    ++done;
  }
  const bool is_busy = request_runner_.is_busy() || reply_runner_.is_busy();
  conversions_due_ns_ = is_busy ? now_.steady_ns + poll_interval_ns : INT64_MAX;
  if (!request_runner_.is_busy() && !conversions_.empty()) conversions_due_ns_ = now_.steady_ns;
  if (!reply_runner_.is_busy() && !parked_.empty()) conversions_due_ns_ = now_.steady_ns;
  return done;
}

/// Starts, stops or enforces the timeout for receiving a complete frame. `restart` is true if a new frame has begun.
///
/// The rest of a paused connection's frame may be unread in the socket buffer, so the timeout is enforced only after
/// the pause. A client can cause a short pause at will. It gets a new timeout only if pauses took half of the last one.
/// No pause excuses a client that has not authenticated, or whose token is being verified.
void Perimeter::update_frame_deadline(Connection& connection, bool restart) {
  // A client owes the node its handshake, and the rest of any request that it has begun. Commands that await output are
  // exempt, because the node postpones them, and the send timeout applies meanwhile.
  const bool owes_handshake =
      !connection.authenticated || (connection.codec->traits.has_sessions && !connection.handshake_done);
  const bool must_send = owes_handshake || (!connection.awaits_output && connection.has_partial_input());
  // Frames do not restart the timeout before authentication, or a stranger could keep its connection for ever.
  const bool stops_timeout = !must_send || (restart && connection.authenticated);
  if (stops_timeout) {
    frames_.stop(connection);
    connection.is_overdue = false;
  }
  if (!must_send || connection.hold == Hold::ignored) return;
  const bool is_stranger = !connection.authenticated || connection.hold == Hold::token;
  const bool is_excused = connection.hold != Hold::none && !is_stranger;
  if (is_excused || connection.frame_deadline.at_ns != 0) return;
  const bool was_overdue = std::exchange(connection.is_overdue, false);
  const bool has_timed_out = was_overdue && (is_stranger || connection.paused_ns < options_.frame_timeout_ns / 2);
  if (has_timed_out) {
    metrics_.overdue_total.add();
    connection.set_close_code(CloseCode::policy_violation);
    return close_after_flush(connection);
  }
  connection.paused_ns = 0;
  frames_.start(connection, now_.steady_ns);
}

// Replies.

void Perimeter::send_output(std::int64_t steady_ns) {
  if (budget_.is_spent()) return;
  now_.steady_ns = steady_ns;
  budget_.start(steady_ns);
  if (drain_replies</*sends=*/true>() != 0) is_steady_ = false;
}

/// Delivers the replies that the executors have queued, until the budget is spent. The executors take turns.
template <bool sends>
[[gnu::noinline, gnu::flatten]] int Perimeter::drain_replies() {
  int done = 0;
  Connection* unmeasured = nullptr;  // Consecutive replies to one connection share a check of its memory.
  for (std::size_t left = replies_.size(); left != 0 && !budget_.is_spent(); --left) {
    ByteRing* const ring = replies_[next_ring_];
    for (bool has_budget = true; has_budget;) {
      const std::span<const std::byte> frame = ring->peek();
      if (frame.empty()) break;
      ++done;
      if (frame.size() <= max_direct_bytes_ || !park(frame)) [[likely]] {
        Connection* const connection = deliver(frame);
        if (connection != unmeasured && unmeasured != nullptr) limit_memory(*unmeasured);
        unmeasured = connection;
      }
      ring->release();
      has_budget = budget_.spend(frame.size());
    }
    next_ring_ = next_ring_ + 1 == replies_.size() ? 0 : next_ring_ + 1;
  }
  if (sends) outbox_.flush(now_.steady_ns);
  for (ByteRing* const ring : replies_) ring->flush();
  if (unmeasured != nullptr) limit_memory(*unmeasured);
  return done;
}

/// Returns the reply, or the first event of the page, if another thread must convert it for this open connection.
std::optional<Perimeter::Message> Perimeter::message_to_convert(const Connection& connection,
                                                                std::span<const std::byte> frame) const {
  const auto& reply = frame_at<ReplyFrame>(frame);
  const bool is_large = frame.size() > Conversion::max_inline_bytes;
  if (!is_large || reply.outcome == Outcome::postponed || !connection.codec->converts_replies(connection))
    return std::nullopt;
  Message message{reply.message_type, frame.subspan(sizeof reply)};
  if (reply.outcome == Outcome::stream_page) {
    if (!subscriptions_.wants_events(reply)) return std::nullopt;
    const auto& event = frame_at<PageEvent>(message.bytes.subspan(sizeof(StreamPage)));
    message = {event.message_type, event.message()};
  } else {
    message.bytes = message.bytes.first(reply.length);
    static_cast<void>(take_seq(reply, message.bytes));
  }
  if (message.bytes.size() <= Conversion::max_inline_bytes) return std::nullopt;
  return message;
}

/// Takes a frame that must wait for a conversion, so that other connections do not. Returns false for any other frame.
[[gnu::noinline]] bool Perimeter::park(std::span<const std::byte> frame) {
  const auto& reply = frame_at<ReplyFrame>(frame);
  Connection* const connection = connections_.find(reply.route);
  if (connection == nullptr || connection->is_closed()) return false;
  // Replies keep their order. A page needs none, because a subscription has only one read at a time.
  const bool is_page = reply.outcome == Outcome::stream_page;
  const bool follows_parked = !is_page && !connection->parked_replies.empty();
  if (!follows_parked && !message_to_convert(*connection, frame)) return false;
  if (is_page && subscriptions_.discard_excess(reply, frame.size())) return true;
  if (connection->parked_replies.empty()) parked_.push(*connection, shares_.client_of(*connection));
  connection->parked_replies.emplace_back(frame.begin(), frame.end());
  connection->parked_bytes += frame.size();
  max_direct_bytes_ = 0;
  conversions_due_ns_ = now_.steady_ns;
  if (!is_page) ClientShares::fit_window(*connection, reply.length);
  limit_memory(*connection);
  return true;
}

/// Delivers parked replies until one needs a conversion, and starts that. Clients take turns, and so do the connections
/// of each client. A turn ends with a large reply.
int Perimeter::serve_parked() {
  if (polls_without_parked_ != 0) {
    --polls_without_parked_;
    return 0;
  }
  int done = 0;
  for (; !parked_.empty() && !reply_runner_.is_busy() && !budget_.is_spent(); ++done) {
    Connection& connection = parked_.front();
    const std::optional<Message> message = message_to_convert(connection, connection.parked_replies.front());
    if (auto conversion = message ? connection.codec->prepare(message->type, message->bytes) : nullptr) {
      reply_runner_.start(std::move(conversion));
      break;
    }

    const bool ends_turn = connection.parked_replies.front().size() > Conversion::max_inline_bytes;
    if (ends_turn) {
      parked_.next();
      parked_.change_client();
    }
    unpark(connection);
    if (connection.unsent_bytes() == 0) subscriptions_.resume(connection);  // No send will resume them.
    limit_memory(connection);
  }
  if (done != 0 && budget_.is_spent()) polls_without_parked_ = 2;  // One for other replies, and one for input.
  if (parked_.empty()) max_direct_bytes_ = Conversion::max_inline_bytes;
  return done;
}

/// Delivers the connection's oldest parked reply.
[[gnu::noinline]] void Perimeter::unpark(Connection& connection) {
  const std::vector<std::byte> frame = std::move(connection.parked_replies.front());
  connection.parked_replies.pop_front();
  connection.parked_bytes -= frame.size();
  if (connection.parked_replies.empty()) parked_.remove(connection);
  static_cast<void>(deliver(frame));
  budget_.spend(frame.size());
}

/// Returns the connection of the reply, or null if it no longer exists.
inline Connection* Perimeter::deliver(std::span<const std::byte> frame) {
  ReplyFrame reply;
  std::memcpy(&reply, frame.data(), sizeof reply);
  Connection* const connection = connections_.find(reply.route);
  if (reply.outcome >= Outcome::stream_page) [[unlikely]] {
    deliver_other(connection, reply, frame.subspan(sizeof reply));
  } else if (connection == nullptr || connection->is_closed()) {
    metrics_.orphans_total.add();
    shares_.note_orphan(now_.steady_ns);
  } else {
    metrics_.replies_total.add();
    ClientShares::note_reply(*connection, reply.length);
    const auto answered = connection->codec->send_reply(*connection, reply, frame.subspan(sizeof reply, reply.length));
    count_replies(*connection, answered);
  }
  return connection;
}

[[gnu::noinline]] void Perimeter::deliver_other(Connection* connection, const ReplyFrame& reply,
                                                std::span<const std::byte> payload) {
  if (reply.outcome == Outcome::stream_page) {
    if (subscriptions_.deliver(reply, payload, now_.steady_ns)) close_after_flush(*connection);
  } else if (connection == nullptr || connection->is_closed()) {
    shares_.note_orphan(now_.steady_ns);
  } else {
    connection->postponed.add(payload.first(reply.length));
    resume_postponed(*connection);
  }
}

/// Takes answered requests out of the in-flight counts, and continues whatever waited for their replies.
inline void Perimeter::count_replies(Connection& connection, Codec::Answered answered) {
  // A resumed session may get replies to requests that were counted on its previous connection.
  const std::uint32_t requests = std::min(answered.requests, connection.in_flight);
  connection.in_flight -= requests;
  in_flight_ -= requests;
  connection.timer.finish(requests, now_.steady_ns, metrics_.request_latency);
  // Resuming at half the allowance lets the next read submit many requests.
  if (connection.hold == Hold::replies && connection.in_flight <= connection.allowance / 2)
    hold(connection, Hold::turn);
  if (connection.postponed.count() != 0) [[unlikely]]
    resume_postponed(connection);
  const bool was_last_reply = connection.stage == ConnectionStage::awaiting_replies && connection.in_flight == 0;
  if (answered.closes || was_last_reply) close_after_flush(connection);
}

/// Submits the oldest postponed queries again once all have come back, and the client has read its replies.
[[gnu::noinline]] void Perimeter::resume_postponed(Connection& connection) {
  if (connection.is_closed() || connection.postponed.count() < connection.in_flight) return;
  if (connection.unsent_bytes() > Connection::min_output_bytes) return;
  intake_.resume_queries(connection.postponed.resume());
}

// Closing connections.

/// Stops reading and closes the connection once its requests in flight are answered.
void Perimeter::close_after_replies(Connection& connection) {
  hold(connection, Hold::ignored);
  connection.advance_to(ConnectionStage::awaiting_replies);
  if (connection.in_flight == 0) close_after_flush(connection);
}

/// Stops reading and closes the connection once its output is flushed.
[[gnu::noinline]] void Perimeter::close_after_flush(Connection& connection, ConnectionStage stage) {
  hold(connection, Hold::ignored);
  if (connection.is_closing()) return;
  // A browser that is still sending would report a TCP reset instead of the close code.
  const bool may_be_sending = connection.has_filled_turn && connection.stage == ConnectionStage::open;
  if (connection.framing != nullptr && may_be_sending && stop_ == Stop::no) stage = ConnectionStage::lingering;
  connection.advance_to(stage);
  update_pause(connection);
  if (connection.framing != nullptr) connection.framing->close(outbox_.open(connection));
  const bool is_routine = connection.codec->traits.closes_routinely && connection.authenticated &&
                          stage == ConnectionStage::flushing && stop_ == Stop::no;
  connection.close_deadline_ns = now_.steady_ns + (is_routine ? options_.frame_timeout_ns : options_.linger_ns);
  closing_.push_back(&connection);
}

/// Closes the connections whose output has been sent, or whose deadline for that has passed.
[[gnu::noinline]] void Perimeter::finish_closing() {
  int closes = 0;
  std::erase_if(closing_, [&](Connection* connection) {
    if (connection->is_disconnected) {
      release(*connection);
      return true;
    }
    const bool is_flushed = connection->stage == ConnectionStage::flushing && connection->unsent_bytes() == 0;
    if (is_flushed) connection->close_deadline_ns = std::min(connection->close_deadline_ns, now_.steady_ns);
    if (connection->close_deadline_ns <= now_.steady_ns && closes != max_closes_per_poll) {
      close(*connection);
      ++closes;
    }
    return connection->is_closed();
  });
}

[[gnu::noinline]] void Perimeter::close(Connection& connection) {
  if (connection.is_closed()) return;
  // The network will not report a disconnected client again, so finish_closing() must release it.
  if (connection.is_disconnected && !connection.is_closing()) closing_.push_back(&connection);
  free_resources(connection);
  if (!connection.is_disconnected) network_.close(connection.id);
}

/// Releases the connection's resources, except its entry in the connection table and the buffer of a send in flight.
void Perimeter::free_resources(Connection& connection) {
  connection.is_paused = true;  // The socket is about to close, so it needs no pause.
  hold(connection, Hold::ignored);
  connection.advance_to(ConnectionStage::closed);
  connection.framing = nullptr;
  connection.state.reset();
  connection.conversion.reset();
  frames_.stop(connection);
  outbox_.discard(connection);
  subscriptions_.close_all(connection);
  authenticator_.forget(connection);
  shares_.remove(connection, now_.steady_ns);
  in_flight_ -= std::exchange(connection.in_flight, 0U);

  // The running conversion may be for this connection, whose client has then had its turn.
  if (connection.parked_turn.is_queued() && &parked_.front() == &connection) parked_.change_client();
  while (!connection.parked_replies.empty()) unpark(connection);
}

/// A client may close its socket directly after its last requests, or after its goodbye. Those still get their turn.
[[gnu::noinline]] void Perimeter::on_closed(Connection& connection, std::span<const std::byte> tls_error) {
  if (!tls_error.empty()) log_tls_failure(tls_error);
  connection.is_disconnected = true;
  if (connection.hold == Hold::turn && tls_error.empty() && !has_queue()) return;
  if (connection.is_closing()) std::erase(closing_, &connection);
  release(connection);
}

void Perimeter::release(Connection& connection) {
  if (!connection.is_closed()) free_resources(connection);
  if (connection.tls != TlsState::off) authenticator_.tls().forget(connection.id);
  outbox_.forget(connection);
  LOCKSTEP_ASSERT(connection.frame_deadline.at_ns == 0 && connection.send_deadline.at_ns == 0,
                  "a connection must leave the deadline lists before it is released");
  connections_.release(connection);
}

/// Closes connections that take too long to send a frame or to read their replies.
void Perimeter::close_timed_out() {
  while (Connection* const connection = outbox_.deadlines().overdue(now_.steady_ns)) cut_off(*connection);
  while (Connection* const connection = frames_.overdue(now_.steady_ns)) {
    frames_.stop(*connection);
    connection->is_overdue = true;
    update_frame_deadline(*connection, false);
  }
}

/// Enforces the memory limits after the connection's buffers have changed. May close any connection.
void Perimeter::limit_memory(Connection& connection) {
  if (connection.is_closed()) return;
  if (connection.unsent_bytes() > options_.max_output_bytes) return cut_off(connection);
  shares_.measure(connection);
  if (shares_.exceeds_memory()) reclaim_memory();
}

[[gnu::cold, gnu::noinline]] void Perimeter::reclaim_memory() {
  const auto stalled_ns = [this](const Connection& each) {
    return std::max(each.hold == Hold::none ? frames_.waited_ns(each, now_.steady_ns) : 0,
                    outbox_.deadlines().waited_ns(each, now_.steady_ns));
  };
  for (Connection* const victim : shares_.memory_victims(stalled_ns)) cut_off(*victim);
}

[[gnu::noinline]] void Perimeter::cut_off(Connection& connection) {
  metrics_.cut_off_total.add();
  close(connection);
}

// Interruptions, shutdown and upgrades.

void Perimeter::follow_leadership() {
  if (intake_.may_sequence() || now_.steady_ns >= leader_by_ns_) leader_by_ns_ = INT64_MAX;
  if (intake_.follow_leadership()) interrupt_all(Interruption::leadership_lost);
}

/// Handles the tokens that have expired or been verified, and passes new ones to the verifier.
[[gnu::noinline]] int Perimeter::follow_tokens() {
  int done = 0;
  // If the budget does not cover all expiries, it covers no input either, so no expired token is used.
  while (Connection* const connection = authenticator_.next_expired(now_)) {
    expire(*connection);
    ++done;
    if (!budget_.spend(PollBudget::step_bytes)) break;
  }
  for (; Connection* const connection = authenticator_.next_verified(); ++done)
    if (connection->hold == Hold::token) hold(*connection, Hold::turn);
  return done + authenticator_.submit_tokens();
}

void Perimeter::expire(Connection& connection) {
  authenticator_.sign_out(connection);
  if (connection.is_closing()) return;
  count_replies(connection, connection.codec->interrupt(connection, Interruption::token_expired));
  if (connection.codec->traits.has_token_per_request)
    update_frame_deadline(connection, false);
  else if (connection.stage == ConnectionStage::open)
    close_after_replies(connection);
  limit_memory(connection);
}

/// Lets the codec of each affected connection tell its client.
[[gnu::cold]] void Perimeter::interrupt_all(Interruption why) {
  const bool is_revocation = why == Interruption::credential_revoked;
  const bool is_block = why == Interruption::principal_blocked;
  for (Connection& connection : connections_.all()) {
    if (connection.is_free() || connection.is_closing()) continue;
    if (why == Interruption::disk_full && connection.in_flight == 0) continue;
    if (is_revocation && !authenticator_.is_revoked(connection)) continue;
    if (is_block && !authenticator_.is_blocked(connection.principal)) continue;
    const Codec::Answered answered = connection.codec->interrupt(connection, why);
    count_replies(connection, {answered.requests, answered.closes || is_revocation || is_block});
    limit_memory(connection);
  }
}

void Perimeter::request_stop(std::int64_t deadline_ns) {
  stop_by_ns_.store(deadline_ns, std::memory_order_release);  // Pairs with the acquire load in step_stop().
}

void Perimeter::request_handover(std::int64_t deadline_ns) {
  hands_over_ = true;
  request_stop(deadline_ns);
}

void Perimeter::step_stop() {
  const std::int64_t stop_by_ns = stop_by_ns_.load(std::memory_order_acquire);
  if (stop_by_ns == INT64_MAX || stopped()) return;
  if (stop_ == Stop::no) {
    const bool has_busy_sockets = hands_over_ && !release_sockets();
    if (has_busy_sockets && now_.steady_ns < stop_by_ns) return;
    stop_ = Stop::awaiting_replies;
    network_.stop_listening();
    for (Connection& connection : connections_.all())
      if (!connection.is_free() && !connection.is_closed()) hold(connection, Hold::ignored);
  }
  const bool may_close = in_flight_ == 0 || hands_over_ || now_.steady_ns >= stop_by_ns;
  if (stop_ == Stop::awaiting_replies && may_close) {
    stop_ = Stop::closing;
    if (!hands_over_) metrics_.outstanding_total.add(in_flight_);
    for (Connection& connection : connections_.all()) {
      if (connection.is_free() || connection.is_closed()) continue;
      connection.codec->interrupt(connection, Interruption::shutdown);
      close_after_flush(connection);
    }
  }
  const bool is_forwarding = forwarder_ != nullptr && forwarder_->connections() != 0 && !hands_over_;
  if (stop_ == Stop::closing && connections_.count() == 0 && !is_forwarding)
    stopped_.store(true, std::memory_order_release);
}

/// Moves the listeners, and the connections that stay open across an upgrade, into kept_. Returns false if some are
/// still busy; call it again on the next poll.
bool Perimeter::release_sockets() {
  while (kept_.listeners.size() != listeners_.size()) {
    auto socket = network_.release_listener(static_cast<std::uint32_t>(kept_.listeners.size()));
    if (!socket) return false;
    kept_.listeners.push_back(std::move(*socket));
  }
  bool is_done = true;
  for (Connection& connection : connections_.all()) {
    if (connection.is_free() || connection.hold == Hold::ignored) continue;
    if (connection.handshake_done || connection.subscriptions != 0) continue;  // Its client reconnects and resumes.
    hold(connection, Hold::handover);
    if (connection.is_disconnected)
      close(connection);
    else if (connection.in_flight == 0 && connection.unsent_bytes() == 0)
      release_socket(connection);
    is_done = is_done && connection.is_closed();
  }
  return is_done;
}

void Perimeter::release_socket(Connection& connection) {
  std::optional<std::string> state = connection.codec->save(connection);
  if (!state) return close(connection);
  connection.drop_decoded_input();
  while (connection.unread.size() != 0) {
    const std::span<const std::byte> bytes = connection.unread.take(SIZE_MAX);
    connection.input.append(reinterpret_cast<const char*>(bytes.data()), bytes.size());
    connection.unread.release_taken(outbox_);
  }
  auto socket = network_.release(connection.id, connection.input);
  if (!socket) return;
  if (socket->is_open())
    kept_.connections.push_back({std::move(*socket), connection.input, std::string(connection.codec->traits.name),
                                 std::move(*state), connection.credential, connection.principal,
                                 connection.token_expiry_ns});
  close(connection);
}

void Perimeter::adopt_inherited() {
  for (KeptConnection& kept : std::exchange(inherited_, {})) {
    const auto codec = std::ranges::find(listeners_, kept.protocol, [](Codec* each) { return each->traits.name; });
    if (codec == listeners_.end()) continue;
    const io::ConnectionId id = network_.adopt(std::move(kept.socket));
    Connection* const connection = id == io::ConnectionId::none ? nullptr : admit(id, **codec);
    if (connection == nullptr) continue;
    if (!authenticator_.restore(*connection, kept) && !(*codec)->traits.has_token_per_request)
      close_after_flush(*connection);
    update_frame_deadline(*connection, false);
    if (!(*codec)->restore(*connection, kept.state, now_)) close_after_flush(*connection);
    if (!kept.input.empty()) on_received(*connection, std::as_bytes(std::span(kept.input)));
  }
}

[[gnu::noinline]] void Perimeter::publish_holders() {
  publish_holders_at_ns_ = now_.steady_ns + 1'000'000'000;
  metrics_.connection_holders.publish(shares_.rank_holders());
  metrics_.subscription_holders.publish(subscriptions_.rank_holders());
}

[[gnu::noinline]] void Perimeter::audit() {
  std::size_t paused = 0;
  std::uint64_t in_flight = 0;
  std::size_t closing = 0;
  for (const Connection& connection : connections_.all()) {
    if (connection.is_free()) continue;
    LOCKSTEP_ASSERT(connections_.find(connection.route) == &connection, "a reply must find its connection");
    LOCKSTEP_ASSERT(connection.stage == ConnectionStage::open || connection.hold == Hold::ignored,
                    "only an open connection may have its input processed");
    LOCKSTEP_ASSERT(connection.is_closing() || !authenticator_.is_blocked(connection.principal),
                    "a blocked principal must have no open connection");
    paused += connection.hold == Hold::capacity || connection.hold == Hold::rate ? 1U : 0U;
    LOCKSTEP_ASSERT(
        (connection.hold == Hold::turn || connection.hold == Hold::conversion) == connection.turn.is_queued(),
        "a connection must be in a TurnQueue exactly while it waits for its turn");
    LOCKSTEP_ASSERT(connection.backlog_bytes() == 0 || connection.hold != Hold::none || connection.awaits_output,
                    "input that the codec has not seen must wait for an event");
    const std::size_t framing_bytes = connection.framing != nullptr ? options_.max_output_bytes / 1024 : 0;
    LOCKSTEP_ASSERT(connection.is_closing() || connection.unsent_bytes() <= options_.max_output_bytes + framing_bytes,
                    "the unsent output of a connection must be bounded");
    LOCKSTEP_ASSERT(connection.parked_replies.empty() || (max_direct_bytes_ == 0 && conversions_due_ns_ != INT64_MAX),
                    "a parked reply must get its turn, and no reply may overtake it");
    in_flight += connection.in_flight;
    closing += connection.is_closing() && !connection.is_closed() ? 1U : 0U;
  }
  LOCKSTEP_ASSERT(paused == held_.size() + limited_.size(), "a paused connection must be in the queue of its pause");
  LOCKSTEP_ASSERT(in_flight == in_flight_, "each request in flight must belong to a connection");
  LOCKSTEP_ASSERT(closing == closing_.size(), "each closing connection must have a deadline for its close");
  audits_.note_audited(connections_.all().size());
}

}  // namespace lockstep
