// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs two groups and their relays, with one application that uses transactions, calls, timers, session ends, streams,
/// links and a hosted object. Once the faults stop, all work must complete. A replay of each group must then show that
/// every request and call ran once, that no money was lost, and that each result that a client saw is in the history.

#include <doctest/doctest.h>

#include <deque>
#include <filesystem>
#include <set>
#include <stdexcept>

#include "backup/restore.hpp"
#include "base/temporary_directory.hpp"
#include "base/testing/results.hpp"
#include "base/text.hpp"
#include "base/text_file.hpp"
#include "clients/cpp/channel.hpp"
#include "clients/cpp/relay.hpp"
#include "journal/repair/skips.hpp"
#include "regions.hpp"
#include "replay/core/record_printer.hpp"
#include "replay/core/releases.hpp"
#include "replay/core/replayer.hpp"
#include "runtime/authentication/authenticator.hpp"
#include "runtime/authentication/credentials_file.hpp"
#include "runtime/testing/perimeter_fixture.hpp"
#include "runtime/testing/token_issuer.hpp"
#include "tests/simulation/blocked_users.hpp"
#include "tests/simulation/cluster_checks.hpp"
#include "tests/simulation/hosted_tally.hpp"
#include "tests/simulation/told_results.hpp"
#include "tests/simulator/fault_injector.hpp"

namespace lockstep::linked_groups {

using namespace lockstep::testing;
using namespace std::chrono_literals;
using Fault = DirectionStatus::Fault;

constexpr Principal relay_principal = 9;
constexpr const char* relay_token = "the relay's token";
constexpr const char* greedy_token = "the token of a greedy service";
constexpr const char* modest_token = "the token of a modest service";
constexpr const char* careless_token = "the token of a careless service";
constexpr const char* group_names[] = {"us", "eu"};
constexpr std::uint64_t offices = 3;

constexpr std::uint32_t many_shards = 128;

/// Returns the keys of the kiosks, which are offices that only an upgrade uses. They share one of many_shards, so their
/// upgraded() handlers take many batches.
inline const std::vector<std::uint64_t>& kiosks() {
  static const std::vector<std::uint64_t> keys = [] {
    std::vector<std::uint64_t> found;
    for (std::uint64_t key = offices; found.size() != 1000; ++key)
      if (shard_of(Address{name_id("office"), 0, key}, many_shards) == 0) found.push_back(key);
    return found;
  }();
  return keys;
}

/// If set, an office calls this with each Credit.
inline std::function<void(const regions::Credit&, const Context&)> before_credit;
/// If set, an office calls this before it reports a digest. Changing that digest makes the office nondeterministic.
inline std::function<void(HistoryStep&)> before_report;
/// If set, an office calls this with the memory from which it will read its last digest.
inline std::function<void(std::uint64_t& memory)> before_reading_digest;

/// Completes a step that follows the digest `previous`, and returns its digest.
inline std::uint64_t extend_history(std::uint64_t previous, HistoryStep step) {
  step.previous = previous;
  step.digest = xxh3_64_of(previous, step.request);
  if (before_report) before_report(step);
  computed_steps[step.digest] = step;
  return step.digest;
}

/// The last digest as a hosted object without a checksum. A rebuild calls before_report again.
struct HostedHistory {
  using Saved = std::uint64_t;
  using Changes = lockstep::Changes<HistoryStep>;

  std::uint64_t last;

  explicit HostedHistory(const Saved& saved) : last(saved) {}
  void save(Saved& saved) const { saved = last; }
  std::uint64_t apply(const HistoryStep& step) { return last = extend_history(last == 0 ? step.previous : last, step); }
};

/// The amount of the calls that a "poison" Transfer repeats. An office refuses them, unless before_credit crashes.
constexpr std::uint32_t poison_cents = 5000;

/// Transfer::from names the office in its group. Credit::from does the same, and Credit::to numbers its calls.
/// Transfer::region is a group or a way to pay inside this one. Transfer::to is unique, and its remainder is the payee.
/// Each reply and event is a Credited with the digest of the office's history.
template <class Cx, std::uint32_t Release = 1>
struct OfficeWith {
  static constexpr auto name = "office";
  static constexpr std::uint64_t arena_bytes = default_arena_bytes;
  static constexpr bool queries_initial_state = true;
  using Accepts = lockstep::Accepts<lockstep::ForUsers<regions::Transfer, regions::GetTotal, regions::GetBalance>>;
  using Receives = lockstep::Receives<regions::Credit, regions::Deposit, regions::Settled>;
  using PublicStreams = lockstep::PublicStreams<for_users("feed"), for_users("outbox")>;
  using Calls = lockstep::Calls<Call<regions::Credit, regions::Credited>>;
  using Sends = lockstep::Sends<regions::Deposit>;

  std::int64_t cents = 0;  // May be negative, so the sum over all groups is 0.
  std::uint64_t calls = 0;
  // Must be 1 when a handler of a later release runs. Its type makes an upgrade convert each office.
  std::conditional_t<Release == 1, std::uint32_t, std::uint64_t> upgrades = Release == 1 ? 0 : 1;
  Set<std::uint64_t> open_calls;
  Map<std::uint64_t, std::uint64_t> last_call_of;
  std::int64_t credited = 0, answers = 0, refunds = 0, full_links = 0, skips = 0;
  std::int64_t repeated_calls = 0, wrong_outcomes = 0;

  std::uint64_t timers = 0;  // Includes those that await the end of a session.
  Set<std::uint64_t> transfers;
  String draft;  // Erasing it frees most of the arena.
  Vector<std::uint64_t> digests;
  Stream<4096, regions::Credited> feed;
  HeldStream<1U << 20U, regions::Credited> outbox;
  CheckedTally<Release> tally;    // Unused until the first "hosted" Transfer.
  Hosted<HostedHistory> history;  // Likewise.

  // The audit of each executor compares these with the state.
  using Metrics = lockstep::Metrics<Sum<"cents", &OfficeWith::cents>, Sum<"open_calls", &OfficeWith::open_calls>>;

  /// Pays an office or a kiosk, which may still be waiting. Release 1 never runs this.
  void upgraded(From<1>, Context& cx) {
    ++upgrades;
    --cents;
    const std::uint64_t key = cx.self().key;
    cx.send<regions::Deposit>(ref<OfficeWith>(key % 16 == 0 ? kiosks()[key % 250] : key % offices), 0U, 1U);
    if (key >= offices) return;

    ++timers;
    cx.after<regions::Settled>(20ms, 2 * offices + key, 1U, 1U, false);
  }
  void check_upgraded() {
    if (Release != 1 && upgrades != 1) upgrades = 100;
  }

  void on(const regions::Transfer& m, Cx& cx) {
    check_upgraded();
    if (transfers.contains(m.to())) ++repeated_calls;
    transfers.insert(m.to());
    tally.is_used |= m.region()->string_view() == "hosted";
    tally.add(cx, m.to());
    if constexpr (std::is_same_v<Cx, Transaction>) {
      if (m.region()->string_view() == "invoke") {
        cents -= m.cents();
        if (!cx.template invoke<regions::Deposit>(ref<OfficeWith>(m.to() % offices), 0U, m.cents())) return;
        trap_sometimes(m, "tallies_in_failed_transactions");
        return report(m, cx);
      }
    }
    pay(m, cx);
    report(m, cx);
  }
  void trap_sometimes(const regions::Transfer& m, const char* event) const {
    if (!tally.is_used || m.cents() % 8 != 0) return;
    tally.cover(event);
    throw std::runtime_error("the tally has changed");
  }
  void pay(const regions::Transfer& m, Context& cx) {
    const std::string_view how = m.region()->string_view();
    const auto payee = ref<OfficeWith>(m.to() % offices);
    if (how == "timer" || how == "poison") {
      ++timers;
      cx.after<regions::Settled>(20ms, m.from(), how == "poison" ? 30U : 1U, m.cents(), false);
    } else if (how == "forever") {
      cx.every<regions::Settled>(1s, m.from(), 0U, m.cents(), false);
    } else if (how == "session") {
      ++timers;
      cx.at_session_end<regions::Settled>(m.from(), 1U, m.cents(), false);
    } else if (how == "draft") {
      draft = std::string(draft.empty() && m.cents() % 4 == 0 ? 150'000 : 0, 'x');
      if (m.cents() % 16 == 1) cx.compact();
    } else if (how == "kiosks") {
      for (const std::uint64_t key : kiosks()) cx.send<regions::Deposit>(ref<OfficeWith>(key), 0U, 0U);
    } else if (how == "hosted") {
      trap_sometimes(m, "tallies_in_traps");
    } else if (how == "call") {
      call(payee, 100 + m.from(), m.cents(), cx);
    } else if (how != "note") {
      call(payee.in(m.region()), m.from(), m.cents(), cx);
    }
  }
  void call(const auto& payee, std::uint64_t from, std::uint32_t amount, Context& cx) {
    cents -= amount;
    open_calls.insert(++calls);
    cx.call<regions::Credit>(payee, from, calls, amount);
  }
  void report(const regions::Transfer& m, Context& cx) {
    if (before_reading_digest && !digests.empty())
      before_reading_digest(const_cast<std::uint64_t&>(tally.is_used ? history->last : digests.view().back()));
    const HistoryStep step{cx.seq(), cx.self().key, digests.size(), m.to(), digests.empty() ? 0 : digests.back()};
    const std::uint64_t digest = tally.is_used ? history.apply(cx, step) : extend_history(step.previous, step);
    digests.push_back(digest);
    cx.publish<regions::Credited>(feed, digest);
    cx.publish<regions::Credited>(outbox, digest);
    cx.reply<regions::Credited>(digest);
  }
  /// A timer that calls office 0. Settled::to is the number of calls that are left, or 0 if the timer is periodic.
  /// Some attempts fail. await_timers() checks that each such timer still fires, and only once.
  void on(const regions::Settled& m, Context& cx) {
    check_upgraded();
    call(ref<OfficeWith>(0), 100 + m.from(), m.cents(), cx);
    if (m.to() == 1) --timers;
    const bool is_unlucky = m.to() == 1 && xxh3_64_of(cx.seq(), cx.self().key) % 8 == 0;
    if (is_unlucky) throw std::runtime_error("the timer is stuck until a retry");
    if (m.to() > 1) cx.after<regions::Settled>(10ms, m.from(), m.to() - 1, m.cents(), false);
  }
  void on(const regions::GetTotal&, Query& query) const { query.reply<regions::Balance>(timers); }
  /// Total::cents is the digest of the history, and Total::completed its length.
  void on(const regions::GetBalance&, Query& query) const {
    query.reply<regions::Total>(digests.empty() ? 0 : digests.back(), 0U, digests.size(), 0U);
  }
  void on(const regions::Credit& m, Context& cx) {
    check_upgraded();
    tally.add(cx, m.to());
    if (m.from() < 100) tally.cover("tallies_in_linked_calls");
    if (before_credit) before_credit(m, cx);
    if (m.cents() % 10 == 0) return cx.refuse<regions::Refused>(regions::Reason::TooRich);
    if (std::exchange(last_call_of[m.from()], m.to()) >= m.to()) ++repeated_calls;
    ++credited;
    // The money arrives in a later round, which a restore must not cut off.
    cx.send<regions::Deposit>(ref<OfficeWith>(m.to() % offices), 0U, m.cents());
    cx.answer<regions::Credited>(m.to());
  }
  void on(const regions::Deposit& m, Context& cx) {
    check_upgraded();
    cents += m.cents();
    tally.add(cx, m.cents());
  }
  void answered(const regions::Credit& m, const regions::Credited& answer, Context& cx) {
    check_upgraded();
    if (open_calls.erase(m.to()) == 0 || answer.balance() != m.to() || cx.principal() != anonymous) ++wrong_outcomes;
    ++answers;
  }
  void failed(const regions::Credit& m, TrapKind why, Context&) {
    if (open_calls.erase(m.to()) == 0) ++wrong_outcomes;
    if (why == TrapKind::abandoned) {
      ++answers;
      return;
    }
    cents += m.cents();
    ++refunds;
    if (why == TrapKind::stream_full) ++full_links;
    if (why == TrapKind::skipped) ++skips;
  }
};

using Office = OfficeWith<Context>;

template <std::uint32_t Release = 1>
const Application& program(bool has_transactions = false) {
  using Link = GroupLink<relay_principal, 8192, Call<regions::Credit, regions::Credited>>;
  return has_transactions ? application<OfficeWith<Transaction, Release>, Link>()
                          : application<OfficeWith<Context, Release>, Link>();
}

inline const TokenIssuer& token_issuer() {
  static const TokenIssuer issuer;
  return issuer;
}

/// Does for a simulated group what AsyncClient does for a real one.
class GroupClient final : public RelayClient {
 public:
  GroupClient(SimulatedMembers& members, std::string token, std::uint64_t seed, bool uses_websocket = false)
      : members_(members), token_(std::move(token)), random_(seed), uses_websocket_(uses_websocket) {
    reset_session();
  }
  ~GroupClient() { disconnect(); }

  bool is_partitioned = false;  ///< No bytes move while this is set.
  std::uint64_t change_percent = 10;

  ClientResult<std::uint64_t> send(wire::FrameKind kind, const Address& to, std::uint32_t message_type,
                                   std::span<const std::byte> payload) override {
    wire::FrameHeader header{.kind = kind, .message_type = message_type};
    std::vector<std::byte> scratch;
    payload = client::address_frame(header, to, payload, scratch);
    if (kind == wire::FrameKind::request) session_.prepare_request(now());
    const std::uint64_t request = session_.send(header, payload);
    deadlines_[request] = now() + 4 * timeout;
    return request;
  }
  std::optional<AsyncClient::Completion> next_completion() override { return client::take_front(completions_); }
  bool take_change(const Address&) override { return random_() % 100 < change_percent; }
  [[nodiscard]] std::size_t in_flight() const { return deadlines_.size(); }
  [[nodiscard]] const client::Session& session() const { return session_; }
  [[nodiscard]] std::uint32_t member() const { return member_; }
  [[nodiscard]] std::optional<ClientError> take_rejection() { return session_.take_rejection(); }
  void set_token(const std::string& token) {
    token_ = token;
    session_.set_token(token);
  }

  /// Loses the connection, with the replies that have arrived on it.
  void reset_connection() {
    disconnect();
    if (session_.is_connected()) session_.on_disconnected("the connection was reset");
  }

  void step() {
    session_.set_nodes(members_.size());
    if (session_.is_connected() && !is_same_process()) session_.on_disconnected("the member has crashed");
    if (!session_.is_connected() && !session_.needs_token()) connect();
    if (now() >= session_.resend_deadline()) session_.resend_limited(now());
    if (session_.is_connected() && !is_partitioned) transfer();
    const bool is_silent = session_.is_established()
                               ? !session_.pending().empty() && now() > session_.silence_deadline()
                               : now() > handshake_by_;
    if (session_.is_connected() && is_silent) {
      disconnect();
      session_.fail_over("timed out");
    }
    const bool has_failed =
        session_.state() == client::Session::State::failed || session_.error().code == wire::WireError::wrong_cluster;
    while (!deadlines_.empty() && (has_failed || deadlines_.begin()->second < now())) {
      const std::uint64_t request = deadlines_.begin()->first;
      session_.abandon(request);
      complete(request, std::unexpected(has_failed ? session_.error() : ClientError{.message = "timed out"}));
    }
    if (has_failed && completions_.empty()) reset_session();
  }

 private:
  static constexpr std::chrono::milliseconds timeout{300};

  [[nodiscard]] client::Instant now() const { return client::Instant(1ns * members_.clock().steady_ns()); }
  [[nodiscard]] bool is_same_process() const { return members_.is_up(member_) && members_.starts(member_) == start_; }

  void reset_session() {
    session_ = client::Session({members_.size(), timeout, timeout});
    session_.set_token(token_);
    session_.add_capabilities(wire::capability_rate_limits);
    attempt_.reset();
  }
  void connect() {
    if (!attempt_) attempt_ = session_.next_attempt(now(), client::Instant::max());
    if (!attempt_ || now() < attempt_->start_at) return;
    member_ = static_cast<std::uint32_t>(attempt_->node);
    handshake_by_ = std::exchange(attempt_, std::nullopt)->handshake_by;
    if (!members_.is_up(member_)) return session_.on_disconnected("the member is down");
    start_ = members_.starts(member_);
    ++perimeter_;
    socket_ = SimulatedSocket(members_.at(member_).network(perimeter_), uses_websocket_);
    session_.on_connected();
  }
  void disconnect() {
    if (session_.is_connected() && is_same_process()) socket_.close();
  }
  void transfer() {
    write_all(session_, socket_, now());
    read_all(session_, socket_, now(), [this](const client::Response& response) {
      if (!response.was_pending) return;
      if (response.kind != client::Response::Kind::reply)
        return complete(response.request, std::unexpected(response.to_error()));
      complete(response.request, Reply(response.request, response.message_type, response.payload, response.is_refusal));
    });
  }
  void complete(std::uint64_t request, ClientResult<Reply> result) {
    if (deadlines_.erase(request) != 0) completions_.push_back({request, std::move(result)});
  }

  SimulatedMembers& members_;
  std::string token_;
  std::mt19937_64 random_;
  bool uses_websocket_;
  client::Session session_;
  std::optional<client::ConnectAttempt> attempt_;
  client::Instant handshake_by_;
  std::uint32_t member_ = 0;
  std::uint64_t start_ = 0;
  std::uint64_t perimeter_ = 0;
  SimulatedSocket socket_;
  std::map<std::uint64_t, client::Instant> deadlines_;  // By request.
  std::deque<AsyncClient::Completion> completions_;
};

struct RelayProcess {
  RelayProcess(std::deque<SimulatedMembers>& groups, std::uint64_t seed, client::Instant now, const char* token)
      : clients{{groups[0], token, seed}, {groups[1], token, ~seed}},
        relay({{group_names[0], &clients[0]}, {group_names[1], &clients[1]}}, now) {}

  [[nodiscard]] std::size_t count(Fault fault) const {
    std::size_t found = 0;
    for (std::size_t i = 0; i != relay.directions(); ++i) found += relay.status(i).fault == fault ? 1U : 0U;
    return found;
  }

  GroupClient clients[2];
  Relay relay;
  client::Instant paused_until = {};
};

/// The sums of the offices' fields.
using Totals = std::map<std::string, std::int64_t>;

inline std::string text_of(const Totals& totals) {
  return join(totals, ", ", [](const auto& each) { return fmt::format("{} {}", each.second, each.first); });
}

struct GroupSetup {
  std::uint32_t size = 3;  ///< 0 for a standalone node.
  Durability durability = Durability::fsync;
  std::uint64_t snapshot_every_bytes = 0;
  bool has_one_address = false;  ///< Followers forward their clients to the leader.
};

struct Setup {
  std::array<GroupSetup, 2> groups = {GroupSetup(), GroupSetup()};
  bool has_transactions = false;
  bool has_websockets = false;  ///< The customers use them.
  std::uint32_t rate_limit = 0;
  bool has_signed_tokens = false;  ///< The nodes accept those of token_issuer().
  bool has_few_resources = false;  ///< One client can reach each limit of group 0 in a short time.
  bool has_tight_budget = false;   ///< A poll serves only a few connections, so that they take turns.
  bool has_raft_thread = false;    ///< Each member runs Raft on a thread without clients.
  bool has_many_shards = false;
  bool keeps_journal = false;                    ///< No snapshot lets a node prune it.
  std::vector<const char*> payments = {"link"};  ///< What the customers put in Transfer::region. "link" is any group.
};

/// What the clients of one group have seen.
struct Results {
  ToldResults told;
  bool has_gone_back = false;       ///< A live query has, which only a reported loss or a skip may cause.
  std::set<std::uint64_t> limited;  ///< The Transfer::to of the requests that were rejected for their rate.
};

class LinkedGroups {
 public:
  /// The clock of `eu` is `skew` ahead of that of `us`.
  LinkedGroups(std::uint64_t seed, std::chrono::nanoseconds skew, std::size_t relay_count = 1, Setup setup = Setup())
      : relays(relay_count), setup_(std::move(setup)), random_(seed), skew_(skew) {
    const std::string credentials =
        fmt::format("{} {}\n10 {}\n11 {}\n12 {}\n", relay_principal, token_id(relay_token), token_id(greedy_token),
                    token_id(modest_token), token_id(careless_token));
    REQUIRE(write_text_file(scratch_ + "/credentials", credentials + BlockedUsers::credentials(), 0600));
    ClientAccess::Options access{.credentials = scratch_ + "/credentials", .allows_anonymous = true};
    if (setup_.has_signed_tokens) {
      access.issuers = {{scratch_ + "/jwks", TokenIssuer::rules()}};
      REQUIRE(write_text_file(access.issuers[0].jwks, token_issuer().jwks(), 0600));
    }
    access_ = must(ClientAccess::open(access));
    const std::uint32_t max_rounds = below(3) == 0 ? 1 : 64;
    for (std::size_t group = 0; group != 2; ++group) {
      const GroupSetup& own = setup_.groups[group];
      groups.emplace_back(program(setup_.has_transactions), 0, 2 * seed + group, EngineFaults{},
                          own.snapshot_every_bytes, nullptr, own.durability);
      groups.back().before_starts([this, group, max_rounds](NodeConfig& config) {
        config.client_access = access_;
        if (setup_.has_transactions) config.executors = 1;
        if (setup_.has_websockets) config.http = "127.0.0.1:0";
        config.rate_limit = setup_.rate_limit;
        if (group == 0) config.rate_limit_exempt = std::to_string(relay_principal);
        config.genesis.max_rounds = max_rounds;
        set_resources(group, config);
        if (setup_.groups[group].has_one_address) forward_clients(group, config);
        if (restored_ids_[group].empty()) return;
        config.cluster_name = restored_ids_[group];
        config.cluster_bootstrap = false;
      });
    }
    groups[skew > 0ns ? 1 : 0].clock().advance(std::chrono::abs(skew).count());
    for (SimulatedMembers& members : groups) {
      members.found(setup_.groups[customers_.size()].size, random_());
      customers_.emplace_back(members, "", random_(), setup_.has_websockets);
    }
    for (std::size_t i = 0; i != relays.size(); ++i) start_relay(i);
  }
  ~LinkedGroups() {
    before_credit = nullptr;
    before_report = nullptr;
    before_reading_digest = nullptr;
    computed_steps.clear();
    std::filesystem::remove_all(scratch_);
  }

  std::uint64_t below(std::uint64_t bound) { return random_() % bound; }
  [[nodiscard]] client::Instant now() { return client::Instant(1ns * groups[0].clock().steady_ns()); }
  void start_relay(std::size_t index, const char* token = relay_token) {
    relays[index] = std::make_unique<RelayProcess>(groups, random_(), now(), token);
  }
  [[nodiscard]] std::string violation() const {
    for (std::size_t group = 0; group != 2; ++group)
      if (!groups[group].violation().empty())
        return fmt::format("{}: {}", group_names[group], groups[group].describe());
    return "";
  }

  void step() {
    if (before_step) before_step();
    for (std::size_t group = 0; group != 2; ++group) {
      for (std::uint32_t i = 0; i != groups[group].size(); ++i)
        if (groups[group].wants_reopening(i)) groups[group].reopen(i);
      note_losses(group);
      if (has_load && !is_load_paused && customers_[group].in_flight() < 30 && below(8) == 0) send_transfer(group);
      // A new leader has a whole burst for the retries. Only the same one limits the retry of a request that has run.
      if (has_load && setup_.rate_limit != 0 && below(100) == 0) customers_[group].reset_connection();
      if (has_load && setup_.groups[group].has_one_address && below(1000) == 0) customers_[group].reset_connection();
      customers_[group].step();
      while (const auto done = customers_[group].next_completion()) {
        const auto transfer = transfers_[group].extract(done->request);
        const bool is_limited = !done->result && done->result.error().code == wire::WireError::rate_limited;
        if (is_limited && done->result.error().kind == ClientError::Kind::rejected)
          results[group].limited.insert(transfer.mapped());
        if (!done->result) continue;
        ++replies[group];
        if (is_forwarding(group)) ++forwarded_replies;
        results[group].told.note_reply(done->result->as<regions::Credited>()->balance());
      }
      results[group].told.check_replies();
      report_changed_result(group);
    }
    for (const auto& process : relays) {
      if (process == nullptr || now() < process->paused_until) continue;
      for (GroupClient& client : process->clients) client.step();
      process->relay.poll(now());
      has_diverged |= process->count(Fault::diverged) != 0;
    }
    groups[0].step();
    while (groups[1].clock().steady_ns() < groups[0].clock().steady_ns() + skew_.count()) groups[1].step();
  }
  bool run_until(const std::function<bool()>& holds, std::chrono::nanoseconds at_most = 60s) {
    for (const client::Instant until = now() + at_most; now() < until && violation().empty(); step())
      if (holds()) return true;
    return false;
  }
  void run_for(std::chrono::nanoseconds duration) {
    run_until([] { return false; }, duration);
  }

  /// If two wrong clocks may have pushed a group's time far ahead, moves all clocks past that time. The group's
  /// deliveries would otherwise wait for up to an hour each.
  void align_clocks() {
    std::chrono::nanoseconds ahead = 0s;
    for (SimulatedMembers& members : groups)
      ahead = std::max(ahead, 1ns * (members.latest_plausible_ns() - members.clock().real_ns()));
    if (ahead < 15s) return;
    for (SimulatedMembers& members : groups)
      for (std::uint32_t i = 0; i != members.size(); ++i) members.set_clock(i, ahead.count(), 0);
  }

  /// Stops the load, and waits until the first relay reports no open calls. Returns the totals of both groups.
  Totals drain() {
    has_load = false;
    const auto is_quiet = [&] {
      return std::ranges::all_of(groups, &SimulatedMembers::all_caught_up) &&
             std::ranges::none_of(customers_, &GroupClient::in_flight);
    };
    run_until(is_quiet);
    for (std::size_t group = 0; group != 2; ++group) await_timers(group);
    run_for(20ms);  // Deferred messages reach the links.
    const client::Instant quiet_at = now();
    const auto is_drained = [&] {
      if (relays.empty()) return true;
      const Relay& relay = relays[0]->relay;
      for (std::size_t i = 0; i != relay.directions(); ++i)
        if (relay.status(i).complete_at < quiet_at || relay.status(i).open_calls != 0) return false;
      return true;
    };
    if (!violation().empty()) return {};
    // A standalone node follows the jump of align_clocks() only after 60 s.
    if (!run_until(is_drained, 120s) || has_diverged) violate(invariant::links_drain, problems());
    drain_time = now() - quiet_at;
    run_for(20ms);
    if (!run_until(is_quiet)) violate(invariant::convergence, "some members did not apply the whole log");
    return violation().empty() ? check_totals() : Totals{};
  }

  /// Returns the directory of a node that has the state of `disk` just before `time_ns`.
  std::pair<MemoryDisk, ClusterId> restore(MemoryDisk disk, std::int64_t time_ns) {
    const auto directory = must(DataDirectory::open(disk, "/node"));
    const std::string target = scratch_ + "/restored";
    std::filesystem::remove_all(target);
    std::filesystem::create_directory(target);
    REQUIRE(disk.make_directory("/scratch"));
    const RestorePlan plan = must(RestorePlan::make(directory, time_text(time_ns), {}));
    const auto ignore = [](const LoggedRequest&, const RequestOutcome&) {};
    const ClusterId id = *must(restore_release(directory, program(), plan, {target, "/scratch", ignore})).cluster_id;
    return {node_disk_from(target), id};
  }
  void stop_group(std::size_t group) {
    for (std::uint32_t i = 0; i != 3; ++i)
      if (groups[group].is_up(i)) groups[group].kill(i, SimulatedMembers::Crash::process_crash);
  }
  void start_group(std::size_t group) {
    for (std::uint32_t i = 0; i != 3; ++i) groups[group].start(i);
  }
  /// Starts a stopped group from the state of `history` just before `time_ns`.
  void start_restored(std::size_t group, const MemoryDisk& history, std::int64_t time_ns) {
    const auto [disk, id] = restore(history.copy(), time_ns);
    for (std::uint32_t i = 0; i != 3; ++i) groups[group].replace_disk(i, disk.copy());
    groups[group].oracle() = ClusterOracle();
    restored_ids_[group] = id.hex();
    may_have_lost[group] = true;
    results[group].told.note_reported_loss();
    start_group(group);
  }
  [[nodiscard]] const Setup& setup() const { return setup_; }
  [[nodiscard]] const Application& application() const { return program(setup_.has_transactions); }
  [[nodiscard]] MemoryDisk leader_disk(std::size_t group) {
    return groups[group].at(*groups[group].leader()).disk().copy();
  }
  /// Returns 0 if the group has no leader, or a fenced one.
  [[nodiscard]] std::int64_t leader_metric(std::size_t group, const std::string& name) {
    const auto leader = groups[group].leader();
    if (!leader || groups[group].at(*leader).node().is_fenced()) return 0;
    const std::string text = groups[group].at(*leader).node().admin_handlers().metrics();
    const std::size_t at = text.find("\n" + name + " ");
    REQUIRE(at != std::string::npos);
    return std::stoll(text.substr(at + name.size() + 2));
  }
  [[nodiscard]] bool may_have_undone(std::size_t group) {
    return may_have_lost[group] || groups[group].oracle().loss_reports() != 0;
  }

  [[nodiscard]] bool has_halted(std::size_t group, std::uint32_t member) {
    SimulatedMembers& members = groups[group];
    return members.is_up(member) && members.at(member).node().health().why_failing(ready_check).contains("halted");
  }
  /// Returns true if a follower is passing on the requests of the customers.
  [[nodiscard]] bool is_forwarding(std::size_t group) {
    const GroupClient& client = customers_[group];
    return setup_.groups[group].has_one_address && client.session().is_established() &&
           groups[group].leader() != client.member();
  }

  void check_histories(std::size_t group, const Histories& histories) {
    results[group].told.check_histories(histories);
    report_changed_result(group);
  }

  /// Replays one group alone, compares its hashes, and adds its offices to `totals`.
  /// Returns their histories. Counts those of the `limited` transfers that have run.
  Histories add_totals(MemoryDisk disk, Totals& totals, const std::set<std::uint64_t>& limited = {}) {
    Histories histories;
    const bool is_upgraded = next_release != nullptr && newest_genesis(disk, "/node").value().release != 1;
    const Application& current = is_upgraded ? *next_release : application();
    const auto whole = must(DataDirectory::open(disk, "/node"));
    const auto directory = must(whole.only(whole.release()));
    // Only the newest snapshot is sure to follow such a range.
    const std::uint64_t first = has_unreplayable_range[0] || has_unreplayable_range[1] ? directory.last().batch : 0;
    const auto replayer =
        must(Replayer::open(directory, current, first, {.stop_at_mismatch = true, .loads_all_actors = true}));
    if (const auto replayed = replayer->run_through(UINT64_MAX); !replayed) {
      violate(invariant::journal_replays, replayed.error().message);
      return {};
    }
    if (!directory.snapshots().empty()) {
      // This replay loads each actor from the snapshot when it first needs it.
      const std::uint64_t start = std::max(replayer->start().batch, directory.snapshots().front().batch);
      const auto lazy = must(Replayer::open(directory, current, start, {.stop_at_mismatch = true}));
      const bool is_lazy = lazy->execution().host(0).loads_lazily();
      const std::int64_t loaded = tally_coverage["tallies_loaded"];
      REQUIRE(lazy->run_through(UINT64_MAX));
      if (is_lazy) totals["tallies_loaded_lazily"] += tally_coverage["tallies_loaded"] - loaded;
      CHECK(lazy->hashes() == replayer->hashes());
      totals["lazily_loaded_actors"] +=
          is_lazy ? static_cast<std::int64_t>(lazy->execution().host(0).actor_count()) : 0;
    }
    std::vector<std::uint64_t> keys = is_upgraded ? kiosks() : std::vector<std::uint64_t>();
    for (std::uint64_t key = 0; key != offices; ++key) keys.push_back(key);
    for (const std::uint64_t key : keys) {
      const Actor* const office = replayer->execution().host(0).find(ref<Office>(key).address());
      if (office == nullptr) continue;
      const StateView state(*directory.descriptor_of(office->type->id), office->arena->image());
      if (is_upgraded) ++totals[state["upgrades"].as<int>() == 1 ? "upgraded_offices" : "wrong_upgrades"];
      for (const char* field : {"cents", "calls", "credited", "answers", "refunds", "full_links", "skips",
                                "repeated_calls", "wrong_outcomes"})
        totals[field] += state[field].as<std::int64_t>();
      for (const char* field : {"wrong_tallies", "early_saves"})
        totals[field] += state["tally"][field].as<std::int64_t>();
      totals["open_calls"] += static_cast<std::int64_t>(state["open_calls"].size());
      for (const StateEntry& transfer : state["transfers"].entries())
        totals["limited_but_run"] += limited.contains(transfer.key->as<std::uint64_t>()) ? 1 : 0;
      for (std::size_t i = 0; i != state["digests"].size(); ++i)
        histories[key].push_back(state[fmt::format("digests[{}]", i)].as<std::uint64_t>());
    }
    return histories;
  }

  /// Sends one frame, and steps until it has its result.
  ClientResult<Reply> ask(GroupClient& client, wire::FrameKind kind, const Address& to, std::uint32_t message_type,
                          std::span<const std::byte> payload) {
    REQUIRE(client.send(kind, to, message_type, payload));
    for (;; step()) {
      client.step();
      if (auto done = client.next_completion()) return std::move(done->result);
    }
  }

  /// Returns the payload of a new Transfer to `office`. It is valid until the next call.
  std::span<const std::byte> new_transfer(std::size_t group, std::uint64_t office, const char* how) {
    const bool is_poison = how == std::string_view("poison") || how == std::string_view("forever");
    const auto cents = is_poison ? poison_cents : static_cast<std::uint32_t>(1 + below(1000));
    return builder_.encode<regions::Transfer>(group * offices + office, how, random_(), cents);
  }

  void send_transfer(std::size_t group, const char* how) { send_transfer(group, below(offices), how); }
  void send_transfer(std::size_t group, std::uint64_t office, const char* how) {
    const std::span<const std::byte> transfer = new_transfer(group, office, how);
    const auto request = customers_[group].send(wire::FrameKind::request, ref<Office>(office).address(),
                                                message_id<regions::Transfer>, transfer);
    transfers_[group][request.value()] = decode<regions::Transfer>(transfer.data()).to();
  }

 private:
  const std::string scratch_ = must(make_temporary_directory("lockstep-test"));
  std::shared_ptr<ClientAccess> access_;

 public:
  std::deque<SimulatedMembers> groups;
  std::vector<std::unique_ptr<RelayProcess>> relays;  ///< Null while a relay is down.
  bool has_load = true;
  bool is_load_paused = false;  ///< Only for the customers.
  bool has_diverged = false;    ///< A relay has reported that.
  std::uint64_t replies[2] = {};
  std::int64_t forwarded_replies = 0;
  Results results[2];
  /// Set after a nondeterministic request, and once an operator has chosen a state that a replay may not give.
  bool has_unreplayable_range[2] = {};
  bool may_have_lost[2] = {};  ///< The group has reported a possible loss of acknowledged writes, or was restored.
  const Application* next_release = nullptr;  ///< Set once a group has been upgraded to it.
  bool checks_totals = true;
  std::chrono::nanoseconds drain_time = 0s;  ///< How long drain() has waited for the links.
  std::function<void()> before_step;

 private:
  void set_resources(std::size_t group, NodeConfig& config) const {
    // Most of a run would otherwise go into clearing the memory of starting nodes.
    config.max_connections = 256;
    config.evidence_bytes = 1U << 20U;
    config.genesis.message_bytes = config.genesis.handler_write_bytes = 512U << 10U;
    config.genesis.reply_bytes = 16U << 20U;
    if (setup_.has_few_resources && group == 0) {
      // Each thread must be guaranteed more than twice the four connections of a modest principal.
      config.max_connections = std::max(64U, 32 * config.perimeters);
      config.max_subscriptions = 100;
      config.genesis.max_sessions = 128;
      config.genesis.reply_bytes = 1U << 20U;
    }
    if (setup_.keeps_journal) config.journal_kept_bytes = 1U << 30U;
    if (setup_.has_many_shards) config.genesis.shards = many_shards;
    if (setup_.has_tight_budget) config.poll_budget_bytes = 1;
    if (setup_.has_raft_thread) {
      config.perimeters = std::max(config.perimeters, 2U);
      config.has_clients_on_all_threads = false;
    }
  }

  void forward_clients(std::size_t group, NodeConfig& config) {
    config.forward = true;
    config.listen = fmt::format("10.0.0.{}:7070", config.cluster_node);
    config.allow_anonymous = true;
    config.perimeters = 1;  // Only the first thread's network reaches the other members.
    config.has_clients_on_all_threads = true;
    groups[group].fabric().add_native_port(static_cast<std::uint32_t>(config.cluster_node - 1), config.listen);
  }

  /// A standalone node reports a loss in its hard state.
  void note_losses(std::size_t group) {
    SimulatedMembers& members = groups[group];
    const bool is_standalone = setup_.groups[group].size == 0;
    if (is_standalone && !members.is_up(0)) return;
    const std::uint64_t occasions = is_standalone ? members.starts(0) : members.oracle().loss_reports();
    if (std::exchange(loss_occasions_[group], occasions) >= occasions) return;
    if (is_standalone && must(load_hard_state(members.at(0).disk(), "/node")).resumed_after_index == 0) return;

    may_have_lost[group] = true;
    results[group].told.note_reported_loss();
  }

  void report_changed_result(std::size_t group) {
    if (const std::string& text = results[group].told.violation(); !text.empty())
      groups[group].oracle().report_violation(invariant::results_are_final, text);
  }

  void violate(std::string_view invariant, std::string text) {
    groups[0].oracle().report_violation(invariant, std::move(text));
  }

  [[nodiscard]] std::string problems() const {
    std::string text = has_diverged ? "a relay has reported a divergence" : "";
    for (std::size_t i = 0; i != relays[0]->relay.directions(); ++i) {
      const DirectionStatus& status = relays[0]->relay.status(i);
      text += fmt::format("\n{} to {}: {} open calls; {}", status.from, status.to, status.open_calls, status.problem);
    }
    return text;
  }

  void send_transfer(std::size_t group) {
    const char* how = setup_.payments[below(setup_.payments.size())];
    if (how == std::string_view("link")) how = below(50) == 0 ? "mars" : group_names[below(8) == 0 ? group : 1 - group];
    send_transfer(group, how);
  }

  void await_timers(std::size_t group) {
    GroupClient client(groups[group], "", 0);
    const client::Instant until = now() + 60s;
    for (std::uint64_t office = 0; office != offices && violation().empty();) {
      const auto reply = ask(client, wire::FrameKind::query, ref<Office>(office).address(),
                             message_id<regions::GetTotal>, builder_.encode<regions::GetTotal>());
      if (reply && reply->as<regions::Balance>()->cents() == 0) {
        ++office;
      } else if (now() < until) {
        run_for(10ms);
      } else {
        groups[group].oracle().report_violation(reply ? invariant::sessions_end : invariant::convergence,
                                                reply ? "a timer has not fired" : "a query got no reply");
      }
    }
  }

  Totals check_totals() {
    Totals totals;
    for (std::size_t group = 0; group != 2; ++group) {
      check_histories(group, add_totals(leader_disk(group), totals, results[group].limited));
      ClusterOracle& oracle = groups[group].oracle();
      if (totals["limited_but_run"] != 0) oracle.report_violation(invariant::limited_never_ran, text_of(totals));
      if (totals["wrong_upgrades"] != 0) oracle.report_violation(invariant::upgraded_runs_once, text_of(totals));
      if (totals["wrong_tallies"] != 0) oracle.report_violation(invariant::hosted_objects_follow, text_of(totals));
      if (results[group].has_gone_back && !may_have_undone(group) && !results[group].told.has_skipped_range())
        oracle.report_violation(invariant::live_queries_follow, "a result went back, and no node has reported a loss");
    }
    const bool is_valid = totals["cents"] == 0 && totals["open_calls"] == 0 &&
                          totals["credited"] == totals["answers"] &&
                          totals["calls"] == totals["answers"] + totals["refunds"] && totals["repeated_calls"] == 0 &&
                          totals["wrong_outcomes"] == 0;
    if (!is_valid && checks_totals) violate(invariant::calls_run_once, text_of(totals));
    return totals;
  }

  Setup setup_;
  std::mt19937_64 random_;
  std::chrono::nanoseconds skew_;
  std::string restored_ids_[2];  // The cluster ID of each group that has been restored.
  std::uint64_t loss_occasions_[2] = {};
  std::deque<GroupClient> customers_;
  std::map<std::uint64_t, std::uint64_t> transfers_[2];  // The Transfer::to of each customer's open requests.
  MessageBuilder builder_{1024};
};

}  // namespace lockstep::linked_groups
