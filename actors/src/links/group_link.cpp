// SPDX-License-Identifier: Apache-2.0
// The handlers of GroupLink. docs/internals/links.md describes the protocol.
//
// A Deliver comes from outside, so none of its entries may make the handler trap. That would block the link for good.
#include "lockstep/group_link.hpp"

#include <algorithm>
#include <cstring>
#include <map>
#include <optional>
#include <ranges>
#include <vector>

#include "actors/src/links/delivery_observer.hpp"
#include "actors/src/links/link_trailer.hpp"
#include "actors/src/messages/calls.hpp"
#include "lockstep/application.hpp"
#include "lockstep/detail/digest.hpp"

namespace lockstep {
namespace {

constexpr std::uint64_t max_delivered_entries = 1000;
/// The most that one Deliver takes from one stream. Both streams together must fit in min_link_limit_bytes.
constexpr std::uint64_t max_delivered_bytes = 240U << 10U;
constexpr std::uint32_t min_link_limit_bytes = 512U << 10U;
/// Bounds the headers, keys and trailers around one request and its answer.
constexpr std::uint32_t link_overhead_bytes = 512;

std::span<const std::byte> bytes_of(const flatbuffers::Vector<std::uint8_t>* bytes) {
  return std::as_bytes(std::span(bytes->data(), bytes->size()));
}

std::optional<std::string_view> string_key_of(const Address& actor) {
  return actor.string_key.empty() ? std::nullopt : std::optional(actor.string_key.view());
}

Address address_from(std::uint32_t type, std::uint64_t key, const flatbuffers::String* string_key) {
  return string_key == nullptr ? Address{type, 0, key} : Address::of(type, StringKey::of(string_key->string_view()));
}

Address caller_of(const link::Call& call) {
  return address_from(call.header()->caller_type(), call.header()->caller_key(), call.caller_string_key());
}

Address callee_of(const link::Call& call) {
  return address_from(call.header()->callee_type(), call.header()->callee_key(), call.callee_string_key());
}

LinkTrailer trailer_of(std::span<const std::byte> payload) {
  const std::optional<LinkTrailer> trailer = LinkTrailer::of(payload);
  LOCKSTEP_ASSERT(trailer.has_value(), "a message to a GroupLink must have a trailer");
  return *trailer;
}

template <class Entry>
const Entry& entry_at(const detail::EventLog& log, std::uint64_t number) {
  return decode<Entry>(log.at(number).message().data());
}

/// A link's own stream of calls or outcomes.
template <class Entry>
struct OutgoingEntries {
  const detail::EventLog& log;
  std::uint64_t released_hash;

  /// Requires that the stream holds entry `number`, or has dropped it last.
  [[nodiscard]] link::Position after(std::uint64_t number) const {
    return {number, number == log.stored().dropped ? released_hash : entry_at<Entry>(log, number).header()->hash()};
  }
  [[nodiscard]] std::uint64_t last_hash() const { return after(log.stored().last).hash(); }
  /// Returns false if the other group has received an entry that this stream never had.
  [[nodiscard]] bool has_sent(const link::Position& received) const {
    if (received.number() > log.stored().last) return false;
    return received.number() < log.stored().dropped || after(received.number()).hash() == received.hash();
  }
  [[nodiscard]] link::Position start_for(const link::Position& received) const {
    return after(std::max(received.number(), log.stored().dropped));
  }
  /// Returns the number of entries after `start` that fit in one Deliver.
  [[nodiscard]] std::uint64_t count_after(const link::Position& start, std::uint64_t limit) const {
    std::uint64_t count = 0;
    std::uint64_t bytes = 0;
    log.for_each(start.number(), [&](std::uint64_t, const detail::StoredEvent& event) {
      bytes += detail::StoredEvent::bytes_for(event.length);
      if (count == limit || bytes > max_delivered_bytes) return false;
      ++count;
      return true;
    });
    return count;
  }
  [[nodiscard]] auto entries_after(const link::Position& start, std::uint64_t count) const {
    const auto entry = [this](std::uint64_t number) { return &entry_at<Entry>(log, number); };
    return std::views::iota(start.number() + 1, start.number() + 1 + count) | std::views::transform(entry);
  }
};

OutgoingEntries<link::Call> outgoing_calls(const detail::LinkState& state) {
  return {state.calls, state.progress.released_call_hash};
}

OutgoingEntries<link::Outcome> outgoing_outcomes(const detail::LinkState& state) {
  return {state.outcomes, state.progress.released_outcome_hash};
}

template <class Entry>
using IncomingEntries = flatbuffers::Vector<flatbuffers::Offset<Entry>>;

/// Returns false if entries before `start` are missing, or if the entry that was received last has another hash now.
template <class Entry>
bool continues(const detail::LinkPosition& received, const link::Position& start,
               const IncomingEntries<Entry>& entries) {
  if (start.number() > received.number) return false;
  const std::uint64_t repeated = received.number - start.number();
  if (repeated > entries.size()) return true;
  const std::uint64_t hash =
      repeated == 0 ? start.hash() : entries.Get(static_cast<std::uint32_t>(repeated - 1))->header()->hash();
  return hash == received.hash;
}

/// Calls accept(entry) for each new entry, until it returns false.
template <class Entry>
void receive_entries(detail::LinkPosition& received, const link::Position& start, const IncomingEntries<Entry>& entries,
                     auto accept) {
  for (std::uint64_t index = received.number - start.number(); index < entries.size(); ++index) {
    const Entry& entry = *entries.Get(static_cast<std::uint32_t>(index));
    if (!accept(entry)) return;
    received = {received.number + 1, entry.header()->hash()};
  }
}

/// Returns true if the handler can send one more message with `bytes` of requests and answers, and then reply.
bool can_send(const EffectStage& stage, std::uint64_t bytes) {
  return stage.effects_left() >= 2 && stage.bytes_left() >= bytes + 2 * link_overhead_bytes;
}

/// Returns true if the 16-byte aligned `message` is valid. Only a test can lack the schema.
bool is_valid_message(const Application& application, std::uint32_t type, std::span<const std::byte> message) {
  const fbs::Object* const schema = application.message_types().find(type);
  return schema == nullptr || fbs::verify_message(*schema, message);
}

/// Returns why an incoming call cannot run, apart from an invalid request.
TrapKind obstacle_to(const link::Call& call, const Address& callee, const CallType* declared,
                     const Application& application) {
  const Handler* const handler = application.find(callee.type, call.header()->message_type());
  if (declared == nullptr || handler == nullptr || handler->is_query() || callee.type == detail::link_type)
    return TrapKind::no_handler;
  const bool has_string_key = call.callee_string_key() != nullptr;
  if (has_string_key == handler->keys.is_integer() || !handler->keys.contains(callee)) return TrapKind::invalid_key;
  if (call.header()->answer_type() != declared->answer_type) return TrapKind::bad_answer;
  return call.message()->size() > max_link_message_bytes ? TrapKind::effect_bytes : TrapKind::none;
}

void release_outcomes(detail::LinkState& state, const link::Position& received) {
  if (received.number() > state.outcomes.stored().dropped) state.progress.released_outcome_hash = received.hash();
  while (state.outcomes.stored().dropped < received.number()) state.outcomes.drop_oldest();
}

/// Drops the oldest call, and the closed ones that follow it.
[[gnu::always_inline]] inline void drop_oldest_call(detail::LinkState& state) {
  detail::EventLog& calls = state.calls;
  do {
    state.progress.released_call_hash = entry_at<link::Call>(calls, calls.stored().dropped + 1).header()->hash();
    calls.drop_oldest();
  } while (state.progress.closed_calls.erase(calls.stored().dropped + 1) != 0);
}

// Comparing two builds. See delivery_observer.hpp.

bool is_other_build() {
  return detail::DeliveryObserver::current != nullptr && !detail::DeliveryObserver::current->is_baseline();
}

[[gnu::cold]] detail::CallIdentity call_identity(const link::Call& call) {
  const link::CallHeader& header = *call.header();
  const std::uint64_t route[] = {header.seq(),         header.caller_type(), header.caller_key(),
                                 header.callee_type(), header.callee_key(),  header.message_type()};
  return {xxh3_64(std::as_bytes(std::span(route))), xxh3_64(bytes_of(call.message()))};
}

[[gnu::cold]] detail::AcceptedDelivery describe_delivery(const detail::EventLog& calls, const link::Deliver& delivery,
                                                         std::uint64_t seq) {
  detail::AcceptedDelivery described{.seq = seq, .oldest_call_seq = seq};
  calls.for_each(0, [&](std::uint64_t, const detail::StoredEvent& event) {
    described.oldest_call_seq =
        std::min(described.oldest_call_seq, decode<link::Call>(event.message().data()).header()->seq());
    return true;
  });
  for (const link::Outcome* const outcome : *delivery.outcomes()) {
    const std::uint64_t number = outcome->header()->call();
    described.calls.push_back(calls.stored().holds(number) ? call_identity(entry_at<link::Call>(calls, number))
                                                           : detail::CallIdentity{});
  }
  return described;
}

/// Returns for each new outcome the number of the open call that corresponds to the baseline's, or 0 if there is none.
[[gnu::cold]] std::vector<std::uint64_t> match_calls(const detail::LinkState& state, const link::Deliver& delivery,
                                                     const detail::AcceptedDelivery& baseline) {
  std::map<std::uint64_t, std::map<std::uint64_t, std::uint64_t>> contents;  // By route, and then by number.
  for (const detail::CallIdentity& call : baseline.calls) contents.try_emplace(call.route);
  state.calls.for_each(0, [&](std::uint64_t number, const detail::StoredEvent& event) {
    const detail::CallIdentity call = call_identity(decode<link::Call>(event.message().data()));
    if (contents.contains(call.route) && !state.progress.closed_calls.contains(number))
      contents[call.route][number] = call.content;
    return true;
  });
  std::vector<std::uint64_t> numbers(baseline.calls.size());
  const std::uint64_t repeated = state.progress.received_outcomes.number - delivery.outcomes_after()->number();
  // One record can cause several calls on one route. Equal messages are matched first, and then the rest in order.
  for (const bool needs_equal_content : {true, false}) {
    for (std::uint64_t index = repeated; index < numbers.size(); ++index) {
      if (numbers[index] != 0) continue;
      auto& open = contents[baseline.calls[index].route];
      const auto is_equal = [&](const auto& call) { return call.second == baseline.calls[index].content; };
      auto match = open.find(delivery.outcomes()->Get(static_cast<std::uint32_t>(index))->header()->call());
      if (match == open.end() || !is_equal(*match))
        match = needs_equal_content ? std::ranges::find_if(open, is_equal) : open.begin();
      if (match == open.end()) continue;
      numbers[index] = match->first;
      open.erase(match);
    }
  }
  return numbers;
}

/// Skips the entries for which only the baseline had room. Drops the calls that only this build has made, because they
/// never get an outcome and would fill the link.
[[gnu::cold]] void align_with_baseline(detail::LinkState& state, const link::Deliver& delivery,
                                       const detail::AcceptedDelivery& baseline) {
  detail::LinkProgress& progress = state.progress;
  if (const link::Position& start = *delivery.calls_after(); start.number() > progress.received_calls.number) {
    progress.outcome_offset -= start.number() - progress.received_calls.number;
    progress.received_calls = {start.number(), start.hash()};
  }
  if (const link::Position& start = *delivery.outcomes_after(); start.number() > progress.received_outcomes.number)
    progress.received_outcomes = {start.number(), start.hash()};
  while (state.calls.size() != 0 &&
         entry_at<link::Call>(state.calls, state.calls.stored().dropped + 1).header()->seq() < baseline.oldest_call_seq)
    drop_oldest_call(state);
}

}  // namespace

void Context::call_through_link(EffectHeader& request, const Address& callee, const StringKey& group) {
  if (application_.find(detail::link_type, request.message_type) == nullptr)
    detail::trap(TrapKind::undeclared_send, "a call to another group requires a GroupLink that lists the message");
  if (request.length > max_link_message_bytes)
    detail::trap(TrapKind::effect_bytes, "max_link_message_bytes", max_link_message_bytes);
  const LinkTrailer trailer{.actor = callee, .request_bytes = request.length};
  stage_.append(request, object_bytes(trailer));
  stage_.send_to(request, detail::link_to(group), MessageRole::call);
  open_call(request);
}

namespace detail {

// Sending.

void LinkState::forward(std::uint32_t capacity_bytes, Context& cx) {
  if (cx.sender() == cx.self()) return return_to_caller(cx);
  publish_call(capacity_bytes, cx);
}

void LinkState::publish_call(std::uint32_t capacity_bytes, Context& cx) {
  const Delivery& call = *cx.delivery_;
  const LinkTrailer trailer = trailer_of(call.payload);
  const std::span<const std::byte> request = call.payload.first(trailer.request_bytes);
  const Address& callee = trailer.actor;
  const Address& caller = call.sender;
  const link::CallHeader header(outgoing_calls(*this).last_hash(), cx.seq(), call.principal, caller.key, callee.key,
                                caller.type, callee.type, call.message_type, call.answer.type, call.answer.max_bytes);
  if (progress.calls_born != cx.header_->born) progress.earlier_calls = calls.stored().last;
  progress.calls_born = cx.header_->born;
  publish<link::Call>(calls, capacity_bytes, cx, header, request, string_key_of(caller), string_key_of(callee));
  cx.owes_answer_ = false;
}

void LinkState::publish_outcome(std::uint32_t capacity_bytes, Context& cx) {
  const Delivery& outcome = *cx.delivery_;
  const link::OutcomeHeader header(
      outgoing_outcomes(*this).last_hash(), cx.seq(), trailer_of(outcome.call_request).number,
      cx.type_->find_call(outcome.message_type)->answer_type, std::to_underlying(outcome.failure));
  publish<link::Outcome>(outcomes, capacity_bytes, cx, header, outcome.payload);
}

/// Appends an entry whose header has the hash of the previous one, and replaces that by the entry's own hash.
template <class Entry, class... Fields>
void LinkState::publish(EventLog& log, std::uint32_t capacity_bytes, Context& cx, const Fields&... fields) {
  const std::int64_t now_ns = cx.header_->last_now_ns;
  std::span<std::byte> entry;
  const auto place_entry = [&](std::size_t bytes) {
    entry = {log.append({static_cast<std::uint32_t>(bytes), message_id<Entry>, now_ns}, {capacity_bytes, true}), bytes};
    return entry.data();
  };
  cx.stage_.write<Entry>(place_entry, fields...);
  // `born` and the time tell an entry apart from one that had the same number and content before a restore.
  const std::uint64_t history = xxh3_64_of(cx.header_->born + cx.self().key, static_cast<std::uint64_t>(now_ns));
  const std::uint64_t hash = xxh3_64(entry, history);
  std::memcpy(flatbuffers::GetMutableRoot<flatbuffers::Table>(entry.data())->GetAddressOf(Entry::VT_HEADER), &hash,
              sizeof hash);

  const auto place_change = [&](std::size_t bytes) {
    return changes.append({static_cast<std::uint32_t>(bytes), message_id<link::Changed>, now_ns}, {changes_bytes});
  };
  cx.stage_.write<link::Changed>(place_change, calls.stored().last, outcomes.stored().last);
  cx.stage_.note_event();
}

link::Receipt LinkState::receipt(std::int64_t time_ns) const {
  return {calls.position(0).born,
          time_ns,
          {progress.received_calls.number, progress.received_calls.hash},
          {progress.received_outcomes.number, progress.received_outcomes.hash},
          outcomes.stored().dropped};
}

/// Returns true if this link has sent everything that the other group's receipt lists. The receipt may be out of date.
bool LinkState::has_sent(const link::Receipt& other) const {
  return outgoing_calls(*this).has_sent(other.calls()) && outgoing_outcomes(*this).has_sent(other.outcomes()) &&
         other.released_outcomes() <= progress.received_outcomes.number;
}

void LinkState::fetch(const link::Fetch& request, Query& query) const {
  const std::int64_t now_ns = query.now().time_since_epoch().count();
  const link::Receipt destination = request.destination() != nullptr ? *request.destination() : link::Receipt();
  if (progress.state == link::State::Paused || !has_sent(destination))
    return query.refuse<link::Refused>(link::Reason::Diverged, now_ns);

  const auto own_calls = outgoing_calls(*this);
  const auto own_outcomes = outgoing_outcomes(*this);
  const link::Position calls_after = own_calls.start_for(destination.calls());
  const link::Position outcomes_after = own_outcomes.start_for(destination.outcomes());
  // Each stream gets at least half of the entries, if it needs them.
  const std::uint64_t limit = request.destination() != nullptr ? max_delivered_entries : 0;
  const std::uint64_t outcome_share = std::min(limit / 2, outcomes.stored().last - outcomes_after.number());
  const std::uint64_t call_count = own_calls.count_after(calls_after, limit - outcome_share);
  const std::uint64_t outcome_count = own_outcomes.count_after(outcomes_after, limit - call_count);

  std::int64_t oldest_ns = now_ns;
  if (call_count != 0) oldest_ns = std::min(oldest_ns, calls.at(calls_after.number() + 1).time_ns);
  if (outcome_count != 0) oldest_ns = std::min(oldest_ns, outcomes.at(outcomes_after.number() + 1).time_ns);
  query.reply<link::Deliver>(destination.born(), receipt(now_ns), calls_after,
                             own_calls.entries_after(calls_after, call_count), outcomes_after,
                             own_outcomes.entries_after(outcomes_after, outcome_count), oldest_ns, open_calls(),
                             progress.state);
}

// Receiving.

void LinkState::deliver(const link::Deliver& delivery, std::uint32_t capacity_bytes, Context& cx) {
  const Limits& limits = cx.stage_.limits();
  if (std::min(limits.message_bytes, limits.handler_write_bytes) < min_link_limit_bytes || limits.handler_effects < 2)
    trap(TrapKind::misuse,
         "a GroupLink requires [genesis] message_bytes and handler_write_bytes >= 524288, and handler_effects >= 2");
  // This is the timestamp by which `restore --before` selects the request. Context::now() can be later.
  const std::int64_t now_ns = cx.delivery_->stamp_ns;
  const link::Receipt& source = *delivery.source();
  // The link is new, or the entries were fetched before a restore.
  if (delivery.destination_born() != cx.header_->born) return cx.reply<link::Receipt>(receipt(now_ns));
  if (now_ns < source.time_ns()) return cx.refuse<link::Refused>(link::Reason::Early, now_ns);
  const bool is_accepted =
      DeliveryObserver::current == nullptr ? receive_outcomes(delivery, cx) : receive_compared_outcomes(delivery, cx);
  if (!is_accepted) return cx.refuse<link::Refused>(link::Reason::Diverged, now_ns);
  const std::uint64_t earlier_calls = progress.received_calls.number;
  receive_entries(progress.received_calls, *delivery.calls_after(), *delivery.calls(),
                  [&](const link::Call& call) { return run_call(call, capacity_bytes, cx); });
  if (progress.received_calls.number != earlier_calls) progress.source_born = source.born();
  cx.reply<link::Receipt>(receipt(now_ns));
}

/// Applies the receipt and the outcomes in `delivery`. Returns false if the link is paused or has diverged.
bool LinkState::receive_outcomes(const link::Deliver& delivery, Context& cx) {
  if (progress.state == link::State::Paused || !has_sent(*delivery.source()) ||
      !continues(progress.received_calls, *delivery.calls_after(), *delivery.calls()) ||
      !continues(progress.received_outcomes, *delivery.outcomes_after(), *delivery.outcomes()))
    return false;
  release_outcomes(*this, delivery.source()->outcomes());
  bool has_unknown_call = false;
  receive_entries(
      progress.received_outcomes, *delivery.outcomes_after(), *delivery.outcomes(), [&](const link::Outcome& outcome) {
        has_unknown_call =
            !calls.stored().holds(outcome.header()->call()) || progress.closed_calls.contains(outcome.header()->call());
        return !has_unknown_call && close_call(*outcome.header(), bytes_of(outcome.answer()), cx);
      });
  return !has_unknown_call;
}

/// Replaces receive_outcomes() in a comparison of two builds. The other build accepts what the baseline has accepted.
[[gnu::cold]] bool LinkState::receive_compared_outcomes(const link::Deliver& delivery, Context& cx) {
  DeliveryObserver& observer = *DeliveryObserver::current;
  if (observer.is_baseline()) {
    const AcceptedDelivery described = describe_delivery(calls, delivery, cx.seq());
    const bool is_accepted = receive_outcomes(delivery, cx);
    if (is_accepted) observer.add(described);
    return is_accepted;
  }
  const AcceptedDelivery* const baseline = observer.find(cx.seq());
  if (baseline == nullptr) return receive_outcomes(delivery, cx);
  LOCKSTEP_ASSERT(baseline->calls.size() == delivery.outcomes()->size(), "both builds must run the same Deliver");
  align_with_baseline(*this, delivery, *baseline);
  const link::Position& received = delivery.source()->outcomes();
  release_outcomes(*this, {std::min(received.number(), outcomes.stored().last), received.hash()});
  const std::vector<std::uint64_t> numbers = match_calls(*this, delivery, *baseline);
  receive_entries(
      progress.received_outcomes, *delivery.outcomes_after(), *delivery.outcomes(), [&](const link::Outcome& outcome) {
        const std::uint64_t number = numbers[progress.received_outcomes.number - delivery.outcomes_after()->number()];
        const link::OutcomeHeader& recorded = *outcome.header();
        const link::OutcomeHeader own(recorded.hash(), recorded.seq(), number, recorded.answer_type(),
                                      recorded.failure());
        return number == 0 || close_call(own, bytes_of(outcome.answer()), cx);
      });
  return true;
}

/// Calls the local actor. Returns false if the call must wait for a later Deliver.
bool LinkState::run_call(const link::Call& call, std::uint32_t capacity_bytes, Context& cx) const {
  const link::CallHeader& header = *call.header();
  Address callee = callee_of(call);
  callee.type = cx.application_.resolve_actor_type(callee.type);
  const CallType* const declared = cx.type_->find_call(header.message_type());
  TrapKind failure = obstacle_to(call, callee, declared, cx.application_);

  // The room that an open call reserves in the arena is enough for its outcome. An event always fits in a stream that
  // stays at most half full.
  const std::uint64_t room_bytes = capacity_bytes / 2 - capacity_bytes / 64;
  const std::uint64_t used_bytes = outcomes.used_bytes() + 16 * std::uint64_t{cx.header_->call_units};
  std::uint64_t message_bytes = failure == TrapKind::none ? call.message()->size() + declared->answer_bytes : 0;
  if (message_bytes + link_overhead_bytes > room_bytes) {
    failure = TrapKind::stream_full;
    message_bytes = 0;
  }
  if (used_bytes + message_bytes + link_overhead_bytes > room_bytes || !can_send(cx.stage_, message_bytes))
    return false;

  const EffectStage::Mark mark = cx.stage_.mark();
  EffectHeader* request = nullptr;
  if (failure == TrapKind::none) {
    request = &cx.stage_.add_encoded(header.message_type(), bytes_of(call.message()));
    const Handler& handler = *cx.application_.find(callee.type, header.message_type());
    if (!cx.application_.verify(handler, request->payload())) failure = TrapKind::misuse;
  }
  if (failure != TrapKind::none) {
    cx.stage_.rewind(mark);
    request = &cx.stage_.add<link::Undeliverable>(header.message_type(), std::to_underlying(failure));
  }
  const LinkTrailer trailer{
      .number = progress.received_calls.number + 1, .hash = header.hash(), .request_bytes = request->length};
  cx.stage_.append(*request, object_bytes(trailer));
  cx.stage_.send_to(*request, failure == TrapKind::none ? callee : cx.self(), MessageRole::call);
  // A callee whose answer is too large for the caller must fail, instead of taking effect.
  const CallType& local = *cx.type_->find_call(request->message_type);
  request->answer = {local.answer_type, std::min(local.answer_bytes, header.answer_bytes())};
  ActorCalls(*cx.arena_, *cx.header_).open(*request);
  return true;
}

void LinkState::fail(const link::Undeliverable& call) {
  switch (const auto failure = static_cast<TrapKind>(call.failure())) {
    case TrapKind::no_handler:
      trap(failure, "another group called with a message that the GroupLink or the callee's type does not list");
    case TrapKind::invalid_key:
      trap(failure, "another group called an actor with an invalid key");
    case TrapKind::bad_answer:
      trap(failure, "another group's call expects another type of answer than the GroupLink lists");
    case TrapKind::misuse:
      trap(failure, "another group called with a malformed message; check that the schemas are compatible");
    default:
      trap(failure, "another group's call is too large for the GroupLink");
  }
}

/// Closes the call, and sends its outcome to this link, for return_to_caller(). Returns false if the outcome must wait
/// for a later Deliver.
bool LinkState::close_call(const link::OutcomeHeader& outcome, std::span<const std::byte> answer, Context& cx) {
  const auto& call = entry_at<link::Call>(calls, outcome.call());
  const link::CallHeader& header = *call.header();
  // The caller may have declared a larger answer than a link can carry.
  const std::uint32_t max_answer_bytes = std::min(header.answer_bytes(), max_link_message_bytes);
  if (!can_send(cx.stage_, call.message()->size() + max_answer_bytes)) return false;
  const LinkTrailer sent{.actor = callee_of(call), .request_bytes = call.message()->size()};
  LinkTrailer trailer{.actor = caller_of(call),
                      .hash = outcome.hash(),
                      .principal = header.principal(),
                      .expected = {header.answer_type(), header.answer_bytes()},
                      .failure = static_cast<TrapKind>(outcome.failure()),
                      .request_bytes = sent.request_bytes};
  EffectHeader& message = cx.stage_.add_encoded(header.message_type(), bytes_of(call.message()));
  cx.stage_.append(message, object_bytes(sent));

  if (!answer.empty() && answer.size() <= max_answer_bytes) {
    const EffectStage::Mark mark = cx.stage_.mark();
    const std::uint32_t length = message.length;
    cx.stage_.append(message, answer);
    if (is_valid_message(cx.application_, header.answer_type(), message.payload().subspan(length))) {
      trailer.answer_bytes = static_cast<std::uint32_t>(answer.size());
    } else {
      cx.stage_.rewind(mark);
      message.length = length;
    }
  }
  // The callee has committed, but this group cannot read its answer.
  if (trailer.failure == TrapKind::none && trailer.answer_bytes == 0) trailer.failure = TrapKind::abandoned;
  cx.stage_.append(message, object_bytes(trailer));
  cx.stage_.send_to(message, cx.self(), MessageRole::plain);

  if (outcome.call() != calls.stored().dropped + 1) {
    progress.closed_calls.insert(outcome.call());
    return true;
  }
  drop_oldest_call(*this);
  return true;
}

/// Answers a local actor's call. It changes no state, so it cannot run out of memory and lose the outcome.
void LinkState::return_to_caller(Context& cx) {
  // The executor gives an outcome the payload and the principal of the message that caused it. That message therefore
  // becomes the caller's original one. The executor owns the Delivery, and fills it in again for each message.
  auto& cause = const_cast<Delivery&>(*cx.delivery_);
  const LinkTrailer trailer = trailer_of(cause.payload);
  const std::size_t call_bytes = padded_bytes(trailer.request_bytes) + sizeof trailer;
  EffectHeader& outcome =
      cx.stage_.add_encoded(cause.message_type, cause.payload.subspan(call_bytes, trailer.answer_bytes));
  cx.stage_.send_to(outcome, trailer.actor, MessageRole::outcome);
  outcome.trap = trailer.failure;
  outcome.answer = trailer.expected;
  cause.payload = cause.payload.first(call_bytes);
  cause.principal = trailer.principal;
}

// Resuming.

void LinkState::set_state(link::State state, Context& cx) {
  if (progress.state != link::State::Paused && state <= link::State::Paused) progress.state = state;
  cx.stage_.note_link_state();
  cx.reply<link::Receipt>(receipt(cx.delivery_->stamp_ns));
}

void LinkState::inspect(const link::Inspect& request, Query& query) const {
  const auto own_calls = outgoing_calls(*this);
  const link::Position& received = *request.received_calls();
  std::uint64_t common_calls = std::min(received.number(), calls.stored().last);
  // A call that was published since a restore is none of those that the other group received before it.
  const bool has_forked = !own_calls.has_sent(received);
  const std::uint64_t born = calls.position(0).born;
  const bool was_restored = request.source_born() != 0 && request.source_born() != born;
  if (has_forked && was_restored && progress.calls_born == born)
    common_calls = std::min(common_calls, progress.earlier_calls);
  // A call that has its outcome must not be delivered again.
  std::uint64_t resume_after = std::max(common_calls, calls.stored().dropped);
  for (const std::uint64_t closed : progress.closed_calls) resume_after = std::max(resume_after, closed);

  const link::Position start = own_calls.after(std::clamp(request.after(), calls.stored().dropped, resume_after));
  const std::uint64_t page_end = start.number() + own_calls.count_after(start, resume_after - start.number());
  std::vector<const link::Call*> in_doubt;
  std::vector<std::uint64_t> numbers;
  for (std::uint64_t number = start.number() + 1; number <= page_end; ++number) {
    if (progress.closed_calls.contains(number)) continue;
    in_doubt.push_back(&entry_at<link::Call>(calls, number));
    numbers.push_back(number);
  }
  query.reply<link::End>(receipt(query.now().time_since_epoch().count()), progress.source_born, progress.state,
                         is_busy(), outgoing_outcomes(*this).after(outcomes.stored().last), common_calls,
                         own_calls.after(resume_after), in_doubt, page_end, numbers, has_forked && !was_restored);
}

void LinkState::resume(const link::Resume& request, Context& cx) {
  const std::int64_t now_ns = cx.delivery_->stamp_ns;
  std::uint64_t in_doubt_through = request.in_doubt_through();
  if (is_other_build()) in_doubt_through = std::min(in_doubt_through, calls.stored().last);  // It may have fewer calls.
  if (progress.state != link::State::Paused || request.born() != cx.header_->born || is_busy() ||
      in_doubt_through > calls.stored().last)
    return cx.refuse<link::Refused>(link::Reason::Diverged, now_ns);
  while (calls.stored().dropped < in_doubt_through) {
    const link::OutcomeHeader outcome(0, 0, calls.stored().dropped + 1, 0, std::to_underlying(TrapKind::in_doubt));
    if (!close_call(outcome, {}, cx)) return cx.reply<link::Receipt>(receipt(now_ns));
  }
  progress.released_outcome_hash = outgoing_outcomes(*this).last_hash();
  while (outcomes.size() != 0) outcomes.drop_oldest();
  progress.received_calls = {request.calls()->number(), request.calls()->hash()};
  progress.received_outcomes = {request.outcomes()->number(), request.outcomes()->hash()};
  progress.outcome_offset = outcomes.stored().last - progress.received_calls.number;
  progress.source_born = 0;
  progress.state = link::State::Running;
  if (progress.calls_born == cx.header_->born) ++progress.calls_born;
  ++cx.header_->born;  // A Deliver that a relay still holds from the lost history then has no effect.
  cx.stage_.note_link_state();
  cx.reply<link::Receipt>(receipt(now_ns));
}

}  // namespace detail
}  // namespace lockstep
