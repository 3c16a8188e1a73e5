// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/perimeter.hpp"

#include <algorithm>
#include <cstring>
#include <utility>

#include "lockstep/detail/assert.hpp"
#include "runtime/core/genesis.hpp"

namespace lockstep {
namespace {

/// The connection table has this many entries in addition to max_connections, because an evicted connection keeps its
/// entry until the network reports it closed.
constexpr std::uint32_t closing_slots = 128;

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
      connections_(options.shares.slots.max_connections + ConnectionSlots::max_extra_slots + closing_slots,
                   base_route(options.node, options.index, options.route_seed)),
      shares_(connections_, options.shares),
      intake_(application, std::move(destinations), options.max_payload_bytes),
      outbox_(network_, options.max_output_bytes, options.frame_timeout_ns),
      subscriptions_(application, intake_, shares_, metrics_, budget_, options.max_subscriptions),
      rates_(options.rates, now_),
      context_{application, network_,       authenticator_, intake_, outbox_, subscriptions_,
               metrics_,    options_.codec, rates_,         native_, now_},
      native_(context_, options.schema_id, options.draw_secret != nullptr ? options.draw_secret : secure_random) {}

Result<io::Endpoint> Perimeter::listen(const io::Endpoint& at, std::unique_ptr<Codec> codec) {
  const io::Endpoint bound = LOCKSTEP_TRY(network_.listen(at));
  listeners_.push_back(codec == nullptr ? &native_ : codecs_.emplace_back(std::move(codec)).get());
  if (forwarder_ != nullptr) forwarder_->set_protocol(listeners_.back()->traits.name);
  return bound;
}

// The poll.

[[gnu::flatten]] int Perimeter::do_work(const Now& now) {
  const bool was_suspended = now.real_ns - now_.real_ns > options_.max_poll_gap_ns && now_.real_ns != 0;
  if (was_suspended) [[unlikely]]
    scheduler_.note_suspension(now);
  now_ = now;
  if (ipc_ != nullptr) ipc_->set_may_sleep(now.may_sleep);

  if (!is_idle()) return serve_all();
  const std::span<const io::NetworkEvent> events = network_.poll();
  return events.empty() ? 0 : serve_events(events);
}

/// Returns true if only the network can have work for this thread.
[[gnu::always_inline]] inline bool Perimeter::is_idle() const {
  return is_steady_ && now_.steady_ns < deadline_ns_ && !shutdown_.is_requested() && !authenticator_.has_work(now_) &&
         !may_have_work();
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
  if (scheduler_.has_turns()) done += serve_turns();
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
  if (scheduler_.has_turns()) done += serve_turns();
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
  // A blocked principal must get no further reply.
  if (authenticator_.have_blocks_changed()) [[unlikely]] {
    authenticator_.follow_blocks();
    interrupt_all(Interruption::principal_blocked);
  }

  // A backlog must shrink even while the kernel takes the whole budget of each poll.
  const bool has_waiting_input = scheduler_.has_waiting_input();
  if (has_waiting_input) budget_.restart_clock();

  if (subscriptions_.has_fallen_behind()) [[unlikely]]
    for (Connection* const connection : subscriptions_.end_all()) closer_.close_after_flush(*connection);
  int done = authenticator_.takes_signed_tokens() ? follow_tokens() : 0;
  if (conversions_.deadline_ns() != INT64_MAX) done += follow_conversions();

  // Replies come first, unless they have taken the whole last poll from the input.
  const bool is_input_first = std::exchange(is_input_first_, false);
  if (is_input_first && has_waiting_input) {
    ++done;  // The next poll delivers the replies.
  } else if (has_replies() && !budget_.is_spent()) {
    done += drain_replies</*sends=*/false>();
    is_input_first_ = budget_.is_spent();
  }

  follow_node();
  done += intake_.release_queries();
  if (authenticator_.has_credentials() && now_.steady_ns >= publish_holders_at_ns_) publish_holders();

  scheduler_.end_rate_waits();
  if (scheduler_.first_for_capacity() != nullptr) done += serve_capacity();
  if (scheduler_.has_turns()) done += serve_turns();
  return done;
}

/// Returns 1 if the thread must poll again before it sleeps, and otherwise 0.
[[gnu::noinline, gnu::flatten]] int Perimeter::finish_poll() {
  while (Connection* const connection = outbox_.deadlines().overdue(now_.steady_ns)) closer_.cut_off(*connection);
  while (Connection* const connection = timeouts_.next_expired(now_.steady_ns)) update_timeout(*connection);
  if (shutdown_.is_requested()) shutdown_.poll(now_.steady_ns);

  if (outbox_.has_output()) outbox_.flush(now_.steady_ns);
  if (closer_.has_work()) closer_.poll();

  metrics_.connections.set(connections_.count());
  metrics_.memory_bytes.set(shares_.memory_bytes());
  metrics_.sent_bytes_total.set(outbox_.bytes_sent());
  if (budget_.is_spent()) metrics_.spent_budgets_total.add();

  update_deadline();
  const bool is_blocked = scheduler_.has_waiting_input() || intake_.is_blocked() || subscriptions_.has_unsent_reads();
  is_blocked_.store(is_blocked, std::memory_order_relaxed);
  const bool has_backlog = budget_.is_spent() || outbox_.has_output();
  is_steady_ = !closer_.has_work() && !has_backlog && !handover_.awaits_leader();

  if (audits_.is_due()) audit();
  if (forwarder_ != nullptr && follow_forwarder()) return 1;
  return has_backlog || (ipc_ != nullptr && ipc_->wants_poll()) ? 1 : 0;
}

/// Sets the time by which this thread must poll again, even without input.
[[gnu::always_inline]] inline void Perimeter::update_deadline() {
  std::int64_t next_ns = std::min(shutdown_.deadline_ns(), handover_.deadline_ns());
  next_ns = std::min(next_ns, timeouts_.deadline_ns());
  next_ns = std::min(next_ns, outbox_.deadlines().next_ns());
  next_ns = std::min(next_ns, authenticator_.deadline_ns(now_));
  next_ns = std::min(next_ns, subscriptions_.deadline_ns());
  next_ns = std::min(next_ns, conversions_.deadline_ns());
  next_ns = std::min(next_ns, scheduler_.deadline_ns());

  // A long sleep would look like a suspension.
  if (options_.max_poll_gap_ns != INT64_MAX) next_ns = std::min(next_ns, now_.steady_ns + options_.max_poll_gap_ns / 2);
  deadline_ns_ = closer_.deadline_ns(next_ns);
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
        if (connection->has_work_after_send()) {
          resume_after_send(*connection);
        } else {
          --done;
        }
        closer_.limit_memory(*connection);
        break;
      case io::NetworkEventKind::closed:
        closer_.on_disconnected(*connection, event.data);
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
  Connection* const connection = closer_.is_shutting_down() ? nullptr : connections_.open(id, codec.traits.wants_seq);
  if (connection == nullptr) {
    metrics_.connections_rejected_total.add();
    network_.close(id);
    if (authenticator_.uses_tls()) authenticator_.tls().forget(id);
    return nullptr;
  }

  const ClientOrigin origin = shares_.add(*connection, network_.endpoints(id).remote.host, now_.steady_ns);
  connection->identity = authenticator_.admit(origin, /*is_local=*/ipc_ != nullptr && ipc_->is_local(id));
  connection->set_protocol(codec);
  metrics_.connections_total.add();

  take_slot(*connection);
  update_timeout(*connection, /*has_finished_frame=*/true);
  closer_.limit_memory(*connection);
  return connection->is_closed() ? nullptr : connection;
}

/// Counts a connection that is new, or whose client has signed in or out.
[[gnu::noinline]] void Perimeter::take_slot(Connection& connection) {
  if (connection.is_closed()) return;

  for (Connection* const victim : shares_.take_slot(connection)) {
    metrics_.connections_rejected_total.add();
    closer_.close(*victim);
  }

  if (forwarder_ != nullptr && connection.identity.is_authenticated())
    forwarder_->note_identified(connection.id(), connection.identity.principal());
}

/// Continues whatever has waited for the client to read its replies.
void Perimeter::resume_after_send(Connection& connection) {
  if (!connection.subscriptions.empty()) subscriptions_.resume(connection);
  if (connection.postponed.count() != 0) resume_postponed(connection);
  if (connection.input.awaits_output()) scheduler_.request_turn(connection);
}

void Perimeter::on_received(Connection& connection, std::span<const std::byte> bytes) {
  metrics_.received_bytes_total.add(bytes.size());
  connection.requests.timer().receive(now_.steady_ns);
  if (!connection.takes_input()) return;
  scheduler_.note_received(connection);

  const bool is_plain = !connection.identity.uses_tls() && connection.framing() == nullptr;
  if (is_plain && may_go_first(connection)) [[likely]]
    return feed(connection, connection.input.add(bytes));
  take_in_turns(connection, bytes);
}

/// Lets the codec consume `bytes`, keeps the rest, and makes the connection wait or close as the codec asks.
[[gnu::noinline, gnu::flatten]] void Perimeter::feed(Connection& connection, std::span<const std::byte> bytes) {
  ConnectionInput& input = connection.input;
  if (handover_.awaits_leader() && !connection.codec().traits.has_sessions) [[unlikely]] {
    input.keep(bytes, outbox_.buffers());
    return continue_after(connection, Consumed::Then::wait_capacity);
  }

  const std::uint32_t allowance =
      std::min(connection.codec().traits.max_in_flight, shares_.allowance(connection, now_.steady_ns));
  const bool could_overtake_query = connection.postponed.count() != 0;
  connection.requests.set_allowance(could_overtake_query ? 0 : allowance);

  const bool had_buffers = input.has_pending() || connection.state() != nullptr;
  const std::uint32_t earlier_requests = connection.requests.count();
  const Consumed consumed = input.later_bytes() == 0 ? connection.codec().consume(connection, bytes, now_)
                                                     : consume_in_turns(connection, bytes);
  const std::uint32_t new_requests = connection.requests.count() - earlier_requests;
  const bool has_consumed = consumed.bytes != 0;

  budget_.spend(PollBudget::step_bytes + consumed.bytes);
  shares_.begin_requests(new_requests);
  connection.requests.timer().start(new_requests);
  if (has_consumed) {
    connection.usage.note_use(now_.steady_ns);
  } else if (!connection.identity.is_authenticated()) {
    connection.usage.note_use(now_.steady_ns, uses_of_input(bytes.size()));
  }

  const bool has_cleared_backlog = connection.wait.oldest_input_ns() != 0 && has_consumed &&
                                   consumed.bytes == bytes.size() && input.unread().size() == 0;
  if (has_cleared_backlog) [[unlikely]]
    scheduler_.note_all_consumed(connection);
  input.keep(bytes.subspan(consumed.bytes), outbox_.buffers());
  input.set_awaits_output(consumed.then == Consumed::Then::wait_output);

  const bool just_reads_on = consumed.then == Consumed::Then::more && connection.wait.reason() == Wait::none &&
                             input.later_bytes() == 0 && connection.rate.wait_until_ns() == 0;
  if (!just_reads_on) continue_after(connection, consumed.then);

  if (new_requests != 0) {
    connection.useless.reset();
  } else if (has_consumed) {
    judge_input(connection, consumed.bytes);
  }
  // Only a finished request restarts the timeout. The commands of a transaction count as one frame, so that a client
  // cannot hold their memory for ever by adding one now and then.
  const bool has_finished_frame = has_consumed && (new_requests != 0 || !connection.has_unfinished_request());
  update_timeout(connection, has_finished_frame);

  const bool has_buffers = input.has_pending() || connection.output.awaits_flush() || connection.state() != nullptr;
  if (had_buffers || has_buffers) closer_.limit_memory(connection);
}

/// Makes the connection wait or close as its codec has asked.
[[gnu::noinline]] void Perimeter::continue_after(Connection& connection, Consumed::Then then) {
  using Then = Consumed::Then;
  if (then != Then::more) connection.input.set_must_retry(true);

  switch (then) {
    case Then::more:
      return await_input(connection);
    case Then::wait_output:  // The node keeps receiving; see Connection::should_await_output().
      return scheduler_.set_wait(connection, Wait::none);
    case Then::wait_capacity:
      return scheduler_.set_wait(connection, Wait::capacity);
    case Then::wait_replies:
      return scheduler_.set_wait(connection, Wait::replies);
    case Then::wait_token:
      return scheduler_.set_wait(connection, Wait::token);
    case Then::wait_conversion:
      return conversions_.add_request(connection);
    case Then::close_after_replies:
      return closer_.close_after_replies(connection);
    case Then::linger:
      return closer_.close_after_flush(connection, ConnectionStage::lingering);
    case Then::close_after_flush:
      return closer_.close_after_flush(connection);
  }
}

/// Arranges for more input, after the codec has seen all that it was offered.
[[gnu::noinline]] void Perimeter::await_input(Connection& connection) {
  if (connection.rate.wait_until_ns() > now_.steady_ns) return scheduler_.set_wait(connection, Wait::rate);
  connection.rate.end_wait();

  if (connection.input.backlog_bytes() != 0) return scheduler_.set_wait(connection, Wait::turn);
  if (connection.input.has_ended()) return closer_.close_after_flush(connection);
  scheduler_.set_wait(connection, Wait::none);
}

/// Call after each step that may have changed the connection's input or identity.
void Perimeter::update_timeout(Connection& connection, bool has_finished_frame) {
  if (ClientShares::needs_other_slot(connection)) [[unlikely]]
    take_slot(connection);
  if (timeouts_.update(connection, has_finished_frame, now_.steady_ns)) return;

  metrics_.overdue_total.add();
  connection.set_close_code(CloseCode::policy_violation);
  closer_.close_after_flush(connection);
}

/// Decides whether input that has submitted nothing was of any use. A large frame counts as one turn.
[[gnu::noinline]] void Perimeter::judge_input(Connection& connection, std::size_t consumed_bytes) {
  const bool has_fault = connection.useless.take_fault();
  if (!has_fault && connection.identity.is_authenticated()) return connection.useless.reset();
  count_useless(connection, static_cast<std::int64_t>(std::min(consumed_bytes, ConnectionInput::turn_bytes)));
}

void Perimeter::count_useless(Connection& connection, std::int64_t bytes) {
  const bool is_too_much = connection.useless.add(bytes, now_.steady_ns);
  if (!is_too_much || !connection.takes_input()) return;

  metrics_.useless_total.add();
  connection.set_close_code(CloseCode::policy_violation);
  closer_.close_after_replies(connection);
}

// Input that needs turns, because it is large, wrapped in TLS or a framing, or behind other input.

/// Decodes new bytes for as long as no other connection waits, and keeps the rest for later turns.
[[gnu::noinline]] void Perimeter::take_in_turns(Connection& connection, std::span<const std::byte> bytes) {
  if (connection.identity.tls() == TlsState::handshaking)
    connection.usage.note_use(now_.steady_ns, uses_of_input(bytes.size()));

  while (!bytes.empty() && may_go_first(connection)) {
    const std::size_t size = begin_turn(connection, bytes);
    unwrap(connection, bytes.first(size));
    bytes = bytes.subspan(size);
  }
  if (bytes.empty() || !connection.takes_input()) return;

  connection.input.unread().append(bytes, outbox_.buffers());
  scheduler_.request_turn(connection);
  scheduler_.update_reading(connection);
  closer_.limit_memory(connection);
}

/// Gives the rest of the budget to the next client, and to those after it if that one needs less.
[[gnu::noinline]] int Perimeter::serve_turns() {
  if (may_take_turn()) scheduler_.change_client();

  int done = 0;
  for (; scheduler_.has_turns() && may_take_turn(); ++done) take_turn(scheduler_.next_turn());
  return done;
}

/// Retries the connections that wait for capacity, in order, until one makes no progress.
[[gnu::noinline]] int Perimeter::serve_capacity() {
  int done = 0;
  for (; scheduler_.first_for_capacity() != nullptr && !budget_.is_spent(); ++done) {
    Connection& connection = *scheduler_.first_for_capacity();
    const std::size_t bytes_before = connection.input.pending().size();
    take_turn(connection);

    if (connection.wait.reason() != Wait::capacity) continue;
    if (connection.input.pending().size() == bytes_before) break;
    scheduler_.set_wait(connection, Wait::turn);  // It has had its share of the capacity.
  }
  return done;
}

/// Processes the connection's oldest input: a request that had to wait, decoded bytes, or bytes from the socket.
[[gnu::noinline]] void Perimeter::take_turn(Connection& connection) {
  ConnectionInput& input = connection.input;
  if (input.must_retry()) {
    input.set_must_retry(false);
    feed(connection, input.pending());
    if (connection.conversions.request() != nullptr && !input.must_retry()) {
      connection.conversions.set_request(nullptr);
      closer_.limit_memory(connection);
    }
  } else if (input.later_bytes() != 0) {
    input.begin_next_turn();
    feed(connection, input.pending());
  } else if (input.unread().size() != 0) {
    const std::size_t size = begin_turn(connection, input.unread().front());
    unwrap(connection, input.unread().take(size));
    input.unread().release_taken(outbox_.buffers());
    closer_.limit_memory(connection);
  } else {
    await_input(connection);
    update_timeout(connection);
  }

  const bool was_last_turn = connection.is_disconnected() && connection.wait.reason() != Wait::turn;
  if (was_last_turn) closer_.close(connection);
}

/// Returns how many of the connection's next `bytes` make one turn. The caller must pass those to unwrap().
std::size_t Perimeter::begin_turn(Connection& connection, std::span<const std::byte> bytes) {
  // A TLS record of 27 bytes can make the node derive new keys (RFC 8446, 4.6.3), so a turn limits their number too.
  constexpr int turn_records = 8;
  std::size_t size = std::min(bytes.size(), ConnectionInput::turn_bytes);
  if (connection.identity.uses_tls())
    size = authenticator_.tls().scan_records(connection.id(), bytes.first(size), turn_records);

  const bool leaves_bytes = size < std::max(bytes.size(), connection.input.unread().size());
  connection.input.set_has_filled_turn(size == ConnectionInput::turn_bytes || leaves_bytes);
  return size;
}

/// Passes the bytes of one turn through TLS and the framing to the codec.
[[gnu::noinline]] void Perimeter::unwrap(Connection& connection, std::span<const std::byte> bytes) {
  const std::size_t wrapped_bytes = bytes.size();
  if (connection.identity.uses_tls()) {
    const io::TlsNetwork::Decrypted decrypted = authenticator_.tls().decrypt(connection.id(), bytes);
    if (decrypted.ends_handshake) {
      authenticator_.finish_handshake(connection.identity, connection.id());
      update_timeout(connection);
    }
    bytes = decrypted.bytes;
  }

  if (Framing* const framing = connection.framing(); framing != nullptr && !bytes.empty()) {
    const Framing::Decoded decoded = framing->decode(bytes);
    if (decoded.needs_answer) framing->answer(outbox_.open(connection));
    if (decoded.is_last) connection.input.note_end();
    bytes = decoded.bytes;
  }

  // The difference is negative when a TLS record ends that earlier turns have begun.
  count_useless(connection, static_cast<std::int64_t>(wrapped_bytes) - std::ssize(bytes));
  if (!connection.takes_input()) return;

  if (!bytes.empty()) feed(connection, connection.input.add(bytes));
  const bool has_reached_end = connection.input.has_ended() && connection.wait.reason() == Wait::none;
  if (bytes.empty() || has_reached_end) {
    await_input(connection);
    update_timeout(connection);
  }

  budget_.spend(wrapped_bytes - std::min(wrapped_bytes, bytes.size()));
  budget_.check();
  closer_.limit_memory(connection);
}

/// Offers the codec the bytes of one turn. Offers it the later ones too, turn by turn, while no other connection waits.
[[gnu::noinline, gnu::flatten]] Consumed Perimeter::consume_in_turns(Connection& connection,
                                                                     std::span<const std::byte> bytes) {
  ConnectionInput& input = connection.input;
  for (std::size_t used = 0;; input.begin_next_turn()) {
    const auto offered = bytes.first(bytes.size() - input.later_bytes()).subspan(used);
    const Consumed consumed = connection.codec().consume(connection, offered, now_);
    used += consumed.bytes;

    const bool wants_more = consumed.then == Consumed::Then::more && connection.rate.wait_until_ns() == 0;
    const bool gets_next_turn = wants_more && input.later_bytes() != 0 && !scheduler_.has_turns() && budget_.check();
    if (!gets_next_turn) return {used, consumed.then};
  }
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

      const bool is_queued = conversions_.may_take_reply(frame.size()) && queue_for_conversion(frame);
      if (!is_queued) [[likely]] {
        Connection* const connection = deliver(frame);
        if (connection != unmeasured && unmeasured != nullptr) closer_.limit_memory(*unmeasured);
        unmeasured = connection;
      }

      ring->release();
      has_budget = budget_.spend(frame.size());
    }
    next_ring_ = next_ring_ + 1 == replies_.size() ? 0 : next_ring_ + 1;
  }

  // The clients come first, and the bookkeeping afterwards.
  if (sends) outbox_.flush(now_.steady_ns);
  for (ByteRing* const ring : replies_) ring->flush();
  if (unmeasured != nullptr) closer_.limit_memory(*unmeasured);
  return done;
}

/// Passes a frame to the codec of its connection. Returns that connection, or null if it no longer exists.
inline Connection* Perimeter::deliver(std::span<const std::byte> frame) {
  ReplyFrame reply;
  std::memcpy(&reply, frame.data(), sizeof reply);
  Connection* const connection = connections_.find(reply.route);

  if (connection == nullptr || connection->is_closed()) [[unlikely]] {
    closer_.discard_reply(frame);
  } else if (reply.outcome >= Outcome::stream_page) [[unlikely]] {
    deliver_other(*connection, frame);
  } else {
    metrics_.replies_total.add();
    ClientShares::note_reply(*connection, reply.length);
    const auto answered = connection->codec().send_reply(*connection, reply, frame.subspan(sizeof reply, reply.length));
    count_replies(*connection, answered);
  }
  return connection;
}

/// Takes the page of a subscription, or a query that an executor has returned unanswered.
[[gnu::noinline]] void Perimeter::deliver_other(Connection& connection, std::span<const std::byte> frame) {
  const auto& reply = frame_at<ReplyFrame>(frame);
  const std::span<const std::byte> payload = frame.subspan(sizeof reply);
  if (reply.outcome == Outcome::stream_page) {
    const bool must_close = subscriptions_.deliver(reply, payload, now_.steady_ns);
    if (must_close) closer_.close_after_flush(connection);
    return;
  }

  connection.postponed.add(payload.first(reply.length));
  resume_postponed(connection);
}

/// Takes answered requests out of the in-flight counts, and continues whatever waited for their replies.
inline void Perimeter::count_replies(Connection& connection, Codec::Answered answered) {
  // A resumed session may get replies to requests that were counted on its previous connection.
  const std::uint32_t requests = std::min(answered.requests, connection.requests.count());
  shares_.end_requests(connection, requests);
  connection.requests.timer().finish(requests, now_.steady_ns, metrics_.request_latency);

  const bool may_resume = connection.wait.reason() == Wait::replies && connection.requests.has_much_room();
  if (may_resume) scheduler_.set_wait(connection, Wait::turn);
  if (connection.postponed.count() != 0) [[unlikely]]
    resume_postponed(connection);

  const bool was_last_reply = connection.stage() == ConnectionStage::awaiting_replies && connection.requests.empty();
  if (answered.closes || was_last_reply) closer_.close_after_flush(connection);
}

/// Submits the oldest postponed queries again once all have come back, and the client has read its replies.
[[gnu::noinline]] void Perimeter::resume_postponed(Connection& connection) {
  if (connection.is_closed() || connection.postponed.count() < connection.requests.count()) return;
  if (connection.output.unsent_bytes() > ConnectionOutput::comfortable_bytes) return;
  intake_.resume_queries(connection.postponed.resume());
}

/// Returns false if the frame can be delivered at once.
[[gnu::noinline]] bool Perimeter::queue_for_conversion(std::span<const std::byte> frame) {
  Connection* const connection = connections_.find(frame_at<ReplyFrame>(frame).route);
  if (connection == nullptr || connection->is_closed()) return false;
  if (!conversions_.add_reply(*connection, frame)) return false;

  closer_.limit_memory(*connection);
  return true;
}

[[gnu::noinline]] int Perimeter::follow_conversions() {
  return conversions_.poll([this](Connection& connection, std::span<const std::byte> frame) {
    static_cast<void>(deliver(frame));
    budget_.spend(frame.size());
    if (connection.output.unsent_bytes() == 0) subscriptions_.resume(connection);  // No send will resume them.
    closer_.limit_memory(connection);
  });
}

// Changes of the node that affect its connections.

inline void Perimeter::follow_node() {
  handover_.follow_election(intake_.may_sequence(), now_.steady_ns);
  if (intake_.follow_shortage()) interrupt_all(Interruption::disk_full);
  if (intake_.follow_leadership()) interrupt_all(Interruption::leadership_lost);
  intake_.follow_pause();
  if (authenticator_.follow_credentials()) interrupt_all(Interruption::credential_revoked);
  if (handover_.has_inherited()) adopt_inherited();
}

/// Returns true if the thread must poll again before it sleeps.
[[gnu::noinline]] bool Perimeter::follow_forwarder() {
  is_steady_ = false;  // The forwarder's work causes no events here.
  deadline_ns_ = std::min(deadline_ns_, forwarder_->deadline_ns());
  metrics_.forwarded_connections.set(forwarder_->connections());
  if (!forwarder_->take_new_leader()) return forwarder_->wants_poll();

  // The clients reconnect, and are then forwarded to the new leader.
  for (Connection& connection : connections_.all()) {
    if (connection.is_free() || connection.stage() != ConnectionStage::open) continue;
    if (ipc_ == nullptr || !ipc_->is_local(connection.id())) closer_.close_after_replies(connection);
  }
  return true;
}

/// Handles the tokens that have expired or been verified, and passes new ones to the verifier.
[[gnu::noinline]] int Perimeter::follow_tokens() {
  int done = 0;
  // If the budget does not cover all expiries, it covers no input either, so no expired token is used.
  while (const ClientIdentity* const client = authenticator_.next_expired(now_)) {
    expire(connections_.of(*client));
    ++done;
    if (!budget_.spend(PollBudget::step_bytes)) break;
  }

  while (const ClientIdentity* const client = authenticator_.next_verified()) {
    scheduler_.end_wait(connections_.of(*client), Wait::token);
    ++done;
  }
  return done + authenticator_.submit_tokens();
}

void Perimeter::expire(Connection& connection) {
  authenticator_.sign_out(connection.identity);
  if (connection.is_closing()) return;

  count_replies(connection, connection.codec().interrupt(connection, Interruption::token_expired));
  if (connection.codec().traits.has_token_per_request) {
    update_timeout(connection);
  } else if (connection.stage() == ConnectionStage::open) {
    closer_.close_after_replies(connection);
  }
  closer_.limit_memory(connection);
}

/// Lets the codec of each affected connection tell its client.
[[gnu::cold, gnu::noinline]] void Perimeter::interrupt_all(Interruption why) {
  const bool is_revocation = why == Interruption::credential_revoked;
  const bool is_block = why == Interruption::principal_blocked;
  for (Connection& connection : connections_.all()) {
    if (connection.is_free() || connection.is_closing()) continue;
    if (why == Interruption::disk_full && connection.requests.empty()) continue;
    if (is_revocation && !authenticator_.is_revoked(connection.identity)) continue;
    if (is_block && !authenticator_.is_blocked(connection.identity.principal())) continue;

    const Codec::Answered answered = connection.codec().interrupt(connection, why);
    count_replies(connection, {answered.requests, answered.closes || is_revocation || is_block});
    closer_.limit_memory(connection);
  }
}

/// Admits the connections that the previous executable has left open.
[[gnu::cold, gnu::noinline]] void Perimeter::adopt_inherited() {
  for (KeptConnection& kept : handover_.take_inherited()) {
    const auto listener = std::ranges::find(listeners_, kept.protocol, [](Codec* each) { return each->traits.name; });
    if (listener == listeners_.end()) continue;
    Codec& codec = **listener;

    const io::ConnectionId id = network_.adopt(std::move(kept.socket));
    Connection* const connection = id == io::ConnectionId::none ? nullptr : admit(id, codec);
    if (connection == nullptr) continue;

    const bool has_credential = authenticator_.restore(connection->identity, kept.identity);
    if (!has_credential && !codec.traits.has_token_per_request) closer_.close_after_flush(*connection);
    update_timeout(*connection);

    if (!codec.restore(*connection, kept.state, now_)) closer_.close_after_flush(*connection);
    if (!kept.input.empty()) on_received(*connection, std::as_bytes(std::span(kept.input)));
  }
}

[[gnu::noinline]] void Perimeter::publish_holders() {
  publish_holders_at_ns_ = now_.steady_ns + 1'000'000'000;
  metrics_.connection_holders.publish(shares_.rank_holders());
  metrics_.subscription_holders.publish(subscriptions_.rank_holders());
}

[[gnu::noinline]] void Perimeter::audit() {
  std::uint64_t in_flight = 0;
  for (const Connection& connection : connections_.all()) {
    if (connection.is_free()) continue;
    LOCKSTEP_ASSERT(connections_.find(connection.route()) == &connection, "a reply must find its connection");
    LOCKSTEP_ASSERT(connection.is_closing() || !authenticator_.is_blocked(connection.identity.principal()),
                    "a blocked principal must have no open connection");
    conversions_.audit(connection);
    in_flight += connection.requests.count();
  }
  LOCKSTEP_ASSERT(in_flight == shares_.in_flight(), "each request in flight must belong to a connection");

  scheduler_.audit(connections_.all());
  closer_.audit();
  audits_.note_audited(connections_.all().size());
}

}  // namespace lockstep
