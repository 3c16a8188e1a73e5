// SPDX-License-Identifier: Apache-2.0
#include "clients/cpp/relay.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

namespace lockstep {
namespace {

using LinkFault = DirectionStatus::Fault;

/// The time between two checks of an idle direction, and the first pause after a failure.
constexpr std::chrono::milliseconds relay_interval{250};
constexpr std::chrono::seconds longest_failure_pause{2};
/// The pause after a Deliver of which the destination could accept nothing.
constexpr std::chrono::milliseconds full_link_pause{50};
constexpr int tolerated_limited_attempts = 10;
constexpr std::chrono::seconds tolerated_skew{1};
constexpr std::chrono::seconds longest_clock_pause{5};

/// Returns `later_ns - earlier_ns`, limited to the range from 0 to a year, because both times come from the network.
std::chrono::nanoseconds time_between(std::int64_t earlier_ns, std::int64_t later_ns) {
  constexpr std::uint64_t year_ns = 365 * 86'400'000'000'000U;
  if (later_ns <= earlier_ns) return {};
  const std::uint64_t distance_ns = static_cast<std::uint64_t>(later_ns) - static_cast<std::uint64_t>(earlier_ns);
  return std::chrono::nanoseconds(std::min(distance_ns, year_ns));
}

bool has_progressed(const link::Receipt& before, const link::Receipt& after) {
  return before.calls().number() != after.calls().number() || before.outcomes().number() != after.outcomes().number() ||
         before.released_outcomes() != after.released_outcomes();
}

}  // namespace

void Relay::Direction::continue_with(Step next, client::Instant at) {
  step = next;
  due_at = at;
  if (next != Step::deliver) delivery = {};
}

void Relay::Direction::succeed() {
  backoff.reset();
  is_receipt_fresh = false;
  suspects_divergence = false;
  status.has_worked = true;
  status.received_calls = receipt.calls().number();
  status.fault = LinkFault::none;
  status.problem.clear();
}

void Relay::Direction::restart(LinkFault fault, std::string problem, client::Instant now) {
  continue_with(Step::read_receipt, now + backoff.next(relay_interval, longest_failure_pause));
  suspects_divergence = false;
  // Only a success shows that the groups agree again.
  if (status.fault == LinkFault::diverged) return;
  status.fault = fault;
  status.problem = std::move(problem);
}

Relay::Relay(std::vector<Group> groups, client::Instant now, std::uint32_t jitter_seed) : groups_(std::move(groups)) {
  for (std::size_t from = 0; from != groups_.size(); ++from)
    for (std::size_t to = 0; to != groups_.size(); ++to)
      directions_.push_back({from, to, {groups_[from].name, groups_[to].name, now}, client::Backoff(jitter_seed)});
}

Relay::Direction& Relay::reverse_of(const Direction& direction) {
  return directions_[direction.to * groups_.size() + direction.from];
}

void Relay::poll(client::Instant now) {
  for (std::size_t group = 0; group != groups_.size(); ++group) {
    while (auto done = groups_[group].client->next_completion()) {
      const auto waiting = std::ranges::find_if(
          directions_, [&](const Direction& each) { return each.group() == group && each.request == done->request; });
      LOCKSTEP_ASSERT(waiting != directions_.end(), "a client must complete each request once");
      waiting->request.reset();
      finish_step(*waiting, std::move(done->result), now);
    }
  }
  for (Direction& direction : directions_) {
    direction.has_change |= groups_[direction.from].client->take_change(detail::link_to(direction.status.to));
    const bool is_due = now >= direction.due_at || (direction.is_idle && direction.has_change);
    if (!direction.request && is_due) start_step(direction, now);
  }
}

client::Instant Relay::deadline() const {
  client::Instant earliest = client::Instant::max();
  for (const Direction& direction : directions_)
    if (!direction.request) earliest = std::min(earliest, direction.due_at);
  return earliest;
}

void Relay::start_step(Direction& direction, client::Instant now) {
  if (direction.is_idle && now >= direction.receipt_expires_at) direction.step = Step::read_receipt;
  const bool has_diverged = direction.status.fault == LinkFault::diverged;
  const bool works = direction.status.fault == LinkFault::none && direction.status.has_worked;
  if (works && direction.source_state == link::State::Diverged) direction.continue_with(Step::report, now);
  direction.is_idle = false;
  direction.sent_at = now;
  RelayClient& client = *groups_[direction.group()].client;
  const Address link =
      detail::link_to(direction.group() == direction.from ? direction.status.to : direction.status.from);
  ClientResult<std::uint64_t> sent;
  switch (direction.step) {
    case Step::read_receipt:
      sent = client.send(wire::FrameKind::query, link, message_id<link::Fetch>, builder_.encode<link::Fetch>(absent));
      break;
    case Step::fetch:
      direction.has_change = false;
      sent = client.send(wire::FrameKind::query, link, message_id<link::Fetch>,
                         builder_.encode<link::Fetch>(direction.receipt));
      break;
    case Step::report:
      direction.source_state = has_diverged ? link::State::Diverged : link::State::Running;
      sent = client.send(wire::FrameKind::request, link, message_id<link::SetState>,
                         builder_.encode<link::SetState>(direction.source_state));
      break;
    case Step::deliver:
      sent = client.send(wire::FrameKind::request, link, message_id<link::Deliver>, direction.delivery.payload());
  }
  if (!sent) return on_error(direction, sent.error(), now);
  direction.request = *sent;
}

void Relay::finish_step(Direction& direction, ClientResult<Reply> result, client::Instant now) {
  // A group of lockstep 0.3 does not know SetState. After any other failure, the next receipt shows the old state.
  if (direction.step == Step::report)
    return direction.continue_with(Step::read_receipt, result ? now : now + relay_interval);
  if (!result && result.error().code == wire::WireError::rate_limited)
    return on_rate_limit(direction, result.error(), now);
  direction.limited_attempts = 0;
  if (!result) return on_error(direction, result.error(), now);
  if (const auto* const refusal = result->as<link::Refused>()) return on_refusal(direction, *refusal, now);
  if (const auto* const receipt = result->as<link::Receipt>(); receipt != nullptr && direction.step == Step::deliver)
    return on_delivered(direction, *receipt, now);
  const auto* const delivery = result->as<link::Deliver>();
  if (delivery == nullptr || direction.step == Step::deliver)
    return on_error(direction, {.message = "the reply is malformed"}, now);
  if (direction.step == Step::fetch) {
    direction.delivery = std::move(*result);
    return on_fetched(direction, *delivery, now);
  }
  reverse_of(direction).status.open_calls = delivery->open_calls();
  reverse_of(direction).source_state = delivery->state();
  direction.receipt = *delivery->source();
  direction.receipt_expires_at = now + relay_interval;
  direction.is_receipt_fresh = true;
  direction.continue_with(Step::fetch, now);
}

void Relay::on_error(Direction& direction, const ClientError& error, client::Instant now) {
  const std::string& group = groups_[direction.group()].name;
  if (error.code == wire::WireError::unknown_type)
    return direction.restart(LinkFault::misconfigured,
                             fmt::format("the program of {} has no GroupLink; add one to lockstep::run<>", group), now);
  if (error.trap == TrapKind::misuse)
    return direction.restart(
        LinkFault::misconfigured,
        fmt::format("the limits of {} are too low for a link; its leader's log names the [genesis] keys", group), now);
  direction.restart(error.code == wire::WireError::unauthenticated ? LinkFault::misconfigured : LinkFault::unavailable,
                    fmt::format("{}: {}", group, error.message), now);
}

/// Repeats the step. After a restart, the earlier steps could use up the rate each time.
void Relay::on_rate_limit(Direction& direction, const ClientError& error, client::Instant now) {
  direction.continue_with(direction.step, now + error.retry_after);
  direction.limited_attempts = std::min(direction.limited_attempts + 1, tolerated_limited_attempts);
  if (direction.limited_attempts != tolerated_limited_attempts || direction.status.fault == LinkFault::diverged) return;
  direction.status.fault = LinkFault::unavailable;
  direction.status.problem = fmt::format("{}: {}", groups_[direction.group()].name, error.message);
}

void Relay::on_refusal(Direction& direction, const link::Refused& refusal, client::Instant now) {
  DirectionStatus& status = direction.status;
  if (refusal.reason() == link::Reason::Early && direction.step == Step::deliver) {
    const auto skew = time_between(refusal.time_ns(), direction.delivery.as<link::Deliver>()->source()->time_ns());
    direction.continue_with(Step::deliver, now + std::min<std::chrono::nanoseconds>(skew, longest_clock_pause));
    if (skew <= tolerated_skew || status.fault == LinkFault::diverged) return;
    status.fault = LinkFault::clock;
    status.problem = fmt::format(
        "the clock of {} is behind that of {}, and the entries wait for it; check the time "
        "service of both groups",
        status.to, status.from);
  } else if (refusal.reason() != link::Reason::Diverged) {
    direction.restart(LinkFault::misconfigured,
                      fmt::format("{} does not accept this client as its relay; use a credential with the principal "
                                  "that its GroupLink names",
                                  groups_[direction.group()].name),
                      now);
  } else if (!direction.suspects_divergence) {
    // Both groups may have been restored since the receipt was read, so only a later receipt proves a divergence.
    direction.suspects_divergence = true;
    direction.continue_with(Step::read_receipt, now);
  } else {
    direction.restart(
        LinkFault::diverged,
        fmt::format("{} and {} disagree about the calls between them; check the names and addresses of "
                    "the groups, or, if one was restored alone, run `lockstep cluster link` with --resume",
                    status.from, status.to),
        now);
    if (direction.source_state == link::State::Running) direction.continue_with(Step::report, now);
  }
}

void Relay::on_fetched(Direction& direction, const link::Deliver& delivery, client::Instant now) {
  direction.status.open_calls = delivery.open_calls();
  direction.status.complete_at = direction.sent_at - time_between(delivery.oldest_ns(), delivery.source()->time_ns());
  // Other news waits for the periodic check, because its commit would delay the next call.
  if (detail::has_entries(delivery) ||
      (direction.is_receipt_fresh && detail::has_news_for(direction.receipt, delivery)))
    return direction.continue_with(Step::deliver, now);
  direction.succeed();
  direction.continue_with(Step::fetch, direction.receipt_expires_at);
  direction.is_idle = true;
}

void Relay::on_delivered(Direction& direction, const link::Receipt& receipt, client::Instant now) {
  const link::Receipt before = std::exchange(direction.receipt, receipt);
  if (receipt.born() != before.born()) return direction.continue_with(Step::read_receipt, now);
  direction.succeed();
  direction.receipt_expires_at = now + relay_interval;
  // The destination has usually published the outcomes in the same batch.
  reverse_of(direction).has_change |= receipt.calls().number() != before.calls().number();
  direction.continue_with(Step::fetch, has_progressed(before, receipt) ? now : now + full_link_pause);
}

template <class Request, class Answer, class... Fields>
Result<Reply> LinkResumption::ask(std::size_t group, const Fields&... fields) {
  const auto kind = std::is_same_v<Request, link::Inspect> ? wire::FrameKind::query : wire::FrameKind::request;
  const std::string& name = groups_[group].name;
  ClientResult<Reply> reply = groups_[group].ask(kind, detail::link_to(groups_[1 - group].name), message_id<Request>,
                                                 builder_.encode<Request>(fields...));
  if (!reply && reply.error().code == wire::WireError::unknown_type)
    return fail(ErrorCode::incompatible, fmt::format("the program of {} has no GroupLink that can resume; build it "
                                                     "with this version of lockstep, and upgrade it",
                                                     name));
  if (!reply)
    return fail(ErrorCode::incomplete, fmt::format("{}: {}; run the command again", name, reply.error().message));
  if (reply->as<Answer>() != nullptr) return std::move(*reply);
  if (const auto* const refusal = reply->as<link::Refused>();
      refusal != nullptr && refusal->reason() == link::Reason::Forbidden)
    return fail(ErrorCode::usage, fmt::format("{} does not accept this client; use the relay's credential", name));
  return fail(ErrorCode::incomplete, fmt::format("the link of {} has changed meanwhile; run the command again", name));
}

Result<bool> LinkResumption::inspect() {
  for (const std::size_t group : {0U, 1U}) {
    pages_[group].clear();
    pages_[group].push_back(LOCKSTEP_TRY((ask<link::Inspect, link::End>(group, link::Position(), 0U, UINT64_MAX))));
  }
  if (end(0).state() == link::State::Running && end(1).state() == link::State::Running) return false;
  for (const std::size_t group : {0U, 1U}) {
    const link::End& other = end(1 - group);
    std::uint64_t after = 0;
    do {
      pages_[group].push_back(
          LOCKSTEP_TRY((ask<link::Inspect, link::End>(group, other.receipt()->calls(), other.source_born(), after))));
      after = end(group).page_end();
    } while (after < end(group).resume_after()->number());
  }
  return true;
}

LinkResumption::Doubts LinkResumption::doubts(std::size_t from) const {
  std::uint64_t next = end(from).common_calls() + 1;
  Doubts found{{}, {next, end(1 - from).receipt()->calls().number()}, end(from).may_have_forked_earlier(), {}};
  for (const Reply& reply : pages_[from]) {
    const link::End& page = *reply.as<link::End>();
    for (std::uint32_t i = 0; i < std::min(page.numbers()->size(), page.in_doubt()->size()); ++i)
      found.open[page.numbers()->Get(i)] = page.in_doubt()->Get(i);
  }
  const auto add_closed_before = [&](std::uint64_t number) {
    if (next < number) found.lost_by_callee.push_back({next, number - 1});
    next = std::max(next, number + 1);
  };
  for (const auto& [number, call] : found.open) add_closed_before(number);
  add_closed_before(end(from).resume_after()->number() + 1);
  return found;
}

Result<void> LinkResumption::pause() {
  for (const std::size_t group : {0U, 1U})
    LOCKSTEP_TRY((ask<link::SetState, link::Receipt>(group, link::State::Paused)));
  LOCKSTEP_TRY(inspect());
  for (const std::size_t group : {0U, 1U}) {
    const std::string& name = groups_[group].name;
    if (end(group).state() != link::State::Paused)
      return fail(ErrorCode::incomplete,
                  fmt::format("the link of {} has changed meanwhile; run the command again", name));
    if (end(group).is_busy())
      return fail(ErrorCode::incomplete, fmt::format("{} is still running a call of the other group; resolve any stuck "
                                                     "call of its link, and run the command again",
                                                     name));
  }
  return {};
}

Result<void> LinkResumption::resume() {
  const std::size_t ends = groups_[0].name == groups_[1].name ? 1 : 2;
  for (std::size_t group = 0; group != ends; ++group) {
    const link::End& own = end(group);
    const link::End& other = end(1 - group);
    for (std::uint64_t born = own.receipt()->born(); born == own.receipt()->born();) {
      const Reply reply = LOCKSTEP_TRY((ask<link::Resume, link::Receipt>(
          group, born, own.resume_after()->number(), *other.resume_after(), *other.last_outcome())));
      born = reply.as<link::Receipt>()->born();
    }
  }
  return {};
}

}  // namespace lockstep
