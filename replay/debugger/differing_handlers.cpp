// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/differing_handlers.hpp"

#include <algorithm>
#include <set>
#include <tuple>
#include <utility>

namespace lockstep {
namespace {

using DeliveryRecords = PackedItems<EvidenceRecord>;

bool is_first_result(const EvidenceRecord& record) {
  return record.is_invocation() && record.info.kind != InvocationKind::invoked;
}

/// Returns the records of each delivery in `range`, by the ID of its first handler.
std::map<InvocationId, DeliveryRecords> split_deliveries(const Evidence& evidence, const BatchRange& range) {
  using enum EvidenceRecord::Kind;
  std::map<InvocationId, DeliveryRecords> deliveries;
  const std::byte* begin = evidence.records().rest.data();
  DeliveryRecords* latest = nullptr;
  for (const EvidenceRecord& record : evidence.records()) {
    if (record.kind == invoke || record.kind == output || record.kind == read) continue;
    const std::byte* const end = reinterpret_cast<const std::byte*>(&record) + record.size();
    const bool follows_delivery =
        record.kind == timers || (record.kind == save && record.info.kind != InvocationKind::save);
    if (!range.contains(record.batch()) || (!record.is_invocation() && !follows_delivery)) {
      latest = nullptr;
    } else if (is_first_result(record)) {
      latest = &deliveries[record.info.id];
      latest->rest = {begin, end};
    } else if (latest != nullptr) {
      latest->rest = {latest->rest.data(), end};
    }
    begin = end;
  }
  return deliveries;
}

bool have_same_part(const EvidenceRecord& one, const EvidenceRecord& other, EvidencePart::Kind kind) {
  const EvidencePart* const left = find_part(one, kind);
  const EvidencePart* const right = find_part(other, kind);
  return left == nullptr || right == nullptr ? left == right : std::ranges::equal(left->data(), right->data());
}

auto changed_units(const EvidenceRecord& record) {
  std::map<std::uint64_t, std::pair<ImageUnit, ImageUnit>> units;
  for_each_written_unit(
      record, [&](std::uint64_t offset, const ImageUnit& old, const ImageUnit& now) { units[offset] = {old, now}; });
  std::erase_if(units, [](const auto& unit) { return unit.second.first == unit.second.second; });
  return units;
}

/// Returns the end of the last block that a handler took from unused memory, or 0. It shows the growth of the arena,
/// even if the block holds only zeros.
std::uint64_t end_of_new_blocks(const EvidenceRecord& record) {
  std::uint64_t end = 0;
  for (const EvidencePart& part : record.parts())
    if (part.kind() == EvidencePart::Kind::fill) end = std::max(end, part.offset() + part.data().size());
  return end;
}

bool have_same_writes(const EvidenceRecord* one, const EvidenceRecord* other) {
  return have_same_part(*one, *other, EvidencePart::Kind::omitted_writes) &&
         end_of_new_blocks(*one) == end_of_new_blocks(*other) && changed_units(*one) == changed_units(*other);
}

/// The hashed results of one actor in a delivery.
struct RecordedActor {
  const EvidenceRecord* result = &absent_record;
  const EvidenceRecord* timers = &absent_record;
  EvidenceRecords saves = {};
  std::uint32_t invocations = 0;  ///< By other actors, if the delivery has committed. The ActorHeader counts them.

  bool operator==(const RecordedActor& other) const {
    constexpr auto stops = EvidenceRecord::stopped_actor | EvidenceRecord::postponed_stop;
    return invocations == other.invocations && (result->flags & stops) == (other.result->flags & stops) &&
           have_same_messages(result, other.result) &&
           have_same_part(*timers, *other.timers, EvidencePart::Kind::actor_header) &&
           have_same_writes(result, other.result) && std::ranges::equal(saves, other.saves, have_same_writes);
  }
};

struct RecordedDelivery {
  /// A request or an output that one handler passes to another.
  struct Exchange {
    const EvidenceRecord* record;
    std::size_t sender;  ///< An index of `handlers`, like `receiver`.
    std::size_t receiver;
  };

  std::vector<RecordedHandler> handlers;  ///< In the order in which they started.
  std::vector<Exchange> exchanges;
  std::map<ShortAddress, RecordedActor> actors;

  [[nodiscard]] const EvidenceRecord& first() const { return *handlers[0].start; }
  [[nodiscard]] bool has_committed() const { return first().trap == TrapKind::none; }
  [[nodiscard]] ShortAddress actor_of(std::size_t handler) const { return handlers[handler].start->actor(); }
  [[nodiscard]] RecordedActor results_of(const ShortAddress& actor) const {
    return actors.contains(actor) ? actors.at(actor) : RecordedActor{};
  }
};
using DeliveryPair = std::array<RecordedDelivery, 2>;

RecordedDelivery parse_delivery(DeliveryRecords records) {
  using enum EvidenceRecord::Kind;
  RecordedDelivery delivery;
  for (const EvidenceRecord& record : records)
    if (is_first_result(record)) delivery.handlers.push_back({&record, &record});
  std::vector<std::size_t> running{0};
  for (const EvidenceRecord& record : records) {
    running.resize(record.depth + 1U);
    const std::size_t handler = running.back();
    if (record.kind == result) delivery.actors[record.actor()].result = &record;
    if (record.kind == timers) delivery.actors[record.actor()].timers = &record;
    if (record.kind == save) delivery.actors[record.actor()].saves.push_back(&record);
    if (record.kind == read) delivery.handlers[handler].reads.push_back(&record);
    if (record.kind == output && record.depth != 0) {
      delivery.handlers[handler].end = &record;
      if (record.trap != TrapKind::none || !handler_effects(record).empty())
        delivery.exchanges.push_back({&record, handler, running[record.depth - 1U]});
    }
    if (record.kind != invoke) continue;
    if (delivery.has_committed() && record.actor() != delivery.actor_of(handler))
      ++delivery.actors[record.actor()].invocations;
    running.push_back(delivery.handlers.size());
    delivery.handlers[handler].invokes.push_back(&record);
    delivery.handlers.push_back({&record});
    delivery.exchanges.push_back({&record, handler, running.back()});
  }
  return delivery;
}

/// Returns the first handler whose actor differs although its input is equal. The first `equal_exchanges` are the same
/// on both nodes. The evidence has no writes of a delivery that failed, so both must have committed.
std::optional<std::size_t> find_independent(const DeliveryPair& sides, std::size_t equal_exchanges) {
  if (!sides[0].has_committed() || !sides[1].has_committed()) return std::nullopt;
  std::set<ShortAddress> differing;
  for (const auto& [actor, results] : sides[0].actors)
    if (results != sides[1].results_of(actor)) differing.insert(actor);
  std::set<ShortAddress> independent = differing;
  for (const RecordedDelivery& side : sides) {
    for (const auto& exchange : std::span(side.exchanges).subspan(equal_exchanges)) {
      independent.erase(side.actor_of(exchange.sender));
      independent.erase(side.actor_of(exchange.receiver));
    }
    for (const RecordedHandler& handler : side.handlers) {
      const ShortAddress reader = handler.start->actor();
      for (const EvidenceRecord* const read : handler.reads)
        if (read->actor() != reader && differing.contains(read->actor())) independent.erase(reader);
    }
  }
  for (std::size_t handler = 0; handler < sides[0].handlers.size(); ++handler)
    if (independent.contains(sides[0].actor_of(handler))) return handler;
  return std::nullopt;
}

/// Returns the index of the handler that made a delivery differ. It has that index on both nodes.
std::size_t find_diverging_handler(const DeliveryPair& sides) {
  const auto are_equal = [](const auto& one, const auto& other) {
    return one.sender == other.sender && have_same_messages(one.record, other.record);
  };
  const auto unequal = std::ranges::mismatch(sides[0].exchanges, sides[1].exchanges, are_equal).in1;
  const auto equal_exchanges = static_cast<std::size_t>(unequal - sides[0].exchanges.begin());
  if (const auto handler = find_independent(sides, equal_exchanges)) return *handler;
  // If the senders differ, the inner one has returned on one node and continued on the other.
  std::size_t sender = 0;
  for (const RecordedDelivery& side : sides)
    if (equal_exchanges < side.exchanges.size()) sender = std::max(sender, side.exchanges[equal_exchanges].sender);
  return sender;
}

DifferingHandler collect_handler(const DeliveryPair& sides, std::size_t index) {
  const ShortAddress actor = sides[0].actor_of(index);
  DifferingHandler found{.have_both_committed = sides[0].has_committed() && sides[1].has_committed()};
  for (std::size_t side = 0; side < 2; ++side) {
    const RecordedActor results = sides[side].results_of(actor);
    found.sides[side] = sides[side].handlers[index];
    found.results[side] = results.result;
    found.saves[side] = results.saves;
    if (const EvidencePart* const header = find_part(*results.timers, EvidencePart::Kind::actor_header))
      found.headers[side] = *reinterpret_cast<const ActorHeader*>(header->data().data());
  }
  std::set<ShortAddress> seen;
  for (const RecordedHandler& handler : sides[0].handlers) seen.insert(handler.start->actor());
  for (const RecordedHandler& handler : sides[0].handlers) {
    if (handler.start->actor() != actor) continue;
    found.starts_of_actor.push_back(handler.start);
    for (const EvidenceRecord* const read : handler.reads) {
      const bool is_new = seen.insert(read->actor()).second;
      if (is_new) found.reads_of_others.push_back(read);
    }
  }
  return found;
}

}  // namespace

bool have_same_saves(const Evidence& one, const Evidence& other, const ShortAddress& actor, BatchRange range) {
  const auto saves_in = [&](const Evidence& evidence) {
    EvidenceRecords saves;
    for (const EvidenceRecord& record : evidence.records())
      if (record.kind == EvidenceRecord::Kind::save && record.actor() == actor && range.contains(record.batch()))
        saves.push_back(&record);
    return saves;
  };
  return std::ranges::equal(saves_in(one), saves_in(other), have_same_writes);
}

bool HandlerEffect::operator==(const HandlerEffect& other) const {
  return std::ranges::equal(bytes, other.bytes);
}

std::vector<HandlerEffect> handler_effects(const EvidenceRecord& record) {
  const bool discards_replies = (record.flags & EvidenceRecord::discards_replies) != 0;
  std::vector<HandlerEffect> effects;
  std::uint64_t offset = 0;
  for (const auto effect : recorded_effects(record)) {
    const bool is_reply = head_of(effect).kind == EffectKind::reply;
    const bool is_kept = record.trap != TrapKind::none ? is_reply : !is_reply || !discards_replies;
    if (is_kept) effects.push_back({effect, offset});
    offset += head_of(effect).size();
  }
  return effects;
}

std::uint64_t hash_of_omitted(const EvidenceRecord& record) {
  const EvidencePart* const part = find_part(record, EvidencePart::Kind::omitted_effects);
  return part != nullptr ? part->hash() : 0;
}

bool have_same_messages(const EvidenceRecord* one, const EvidenceRecord* other) {
  const auto summary = [](const EvidenceRecord& record) {
    return std::tuple(record.kind, record.actor(), record.info.message_type, record.trap, hash_of_omitted(record));
  };
  return summary(*one) == summary(*other) && have_same_part(*one, *other, EvidencePart::Kind::message) &&
         handler_effects(*one) == handler_effects(*other);
}

std::map<InvocationId, DifferingHandler> differing_handlers(const Evidence& one, const Evidence& other,
                                                            BatchRange range) {
  const auto of_other = split_deliveries(other, range);
  std::map<InvocationId, DifferingHandler> found;
  for (const auto& [id, records] : split_deliveries(one, range)) {
    if (!found.empty() && id.batch != found.begin()->first.batch) break;
    const auto twin = of_other.find(id);
    if (twin == of_other.end() || std::ranges::equal(records.rest, twin->second.rest)) continue;
    const DeliveryPair sides{parse_delivery(records), parse_delivery(twin->second)};
    // After a divergence, one ID can belong to different deliveries on the two nodes.
    if (sides[0].actor_of(0) != sides[1].actor_of(0) ||
        sides[0].first().info.cause_seq != sides[1].first().info.cause_seq)
      continue;
    if (sides[0].actors == sides[1].actors) continue;
    const DifferingHandler handler = collect_handler(sides, find_diverging_handler(sides));
    found.emplace(handler.starts_of_actor.front()->info.id, handler);
  }
  return found;
}

}  // namespace lockstep
