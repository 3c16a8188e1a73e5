// SPDX-License-Identifier: Apache-2.0
#include "actors/src/state/state_converter.hpp"

#include "lockstep/detail/effects.hpp"

#include <fmt/format.h>

#include <bit>
#include <cstring>

#include "actors/src/state/container_layout.hpp"
#include "actors/src/state/state_copier.hpp"
#include "actors/src/state/state_text.hpp"
#include "lockstep/detail/canonical_nan.hpp"
#include "lockstep/detail/hosted_type.hpp"
#include "lockstep/string.hpp"

namespace lockstep::detail {
namespace {

/// The plan of the conversion that is running on this thread. StateView::copy_to() adds its conversions to this plan.
constinit thread_local ConversionPlan* running_plan = nullptr;

/// Rethrows the current exception as a ConversionFailure, with `step` (a field name or subscript) prepended to its
/// path.
[[noreturn]] void rethrow_within(const std::string& step) {
  ConversionFailure failure = ConversionFailure::current();
  failure.path.insert(0, step);
  throw failure;
}

/// Runs the initialisers of a value in zeroed memory.
void construct_value(TargetType type, std::byte* zeros) {
  if (type.code().construct != nullptr) return type.code().construct(zeros);
  if (type->parameter == 0 || type->kind != "array") return;
  for (std::uint64_t i = 0; i < type->parameter; ++i) construct_value(type.part(0), zeros + i * type.part(0)->bytes);
}

/// Stores `text` in a String or a FixedString.
void assign_string(TargetType type, std::string_view text, std::byte* to) {
  if (!type->is_fixed_string()) return reinterpret_cast<String*>(to)->assign(text);
  if (text.size() > type->parameter)
    throw StateError(
        fmt::format("the stored text has {} bytes, but the new FixedString holds {}; raise its capacity, or list the "
                    "field in Retires and set it in migrate()",
                    text.size(), type->parameter));
  std::memset(to, 0, type->bytes);
  to[0] = static_cast<std::byte>(text.size());
  text.copy(reinterpret_cast<char*>(to + 1), text.size());
}

template <class Stored>
Stored stored_header(const StateReader& container) {
  Stored header;
  std::memcpy(&header, container.bytes().data(), sizeof header);
  return header;
}

/// Maps an element's index to its position in the container's storage. A Ring starts at `head` and wraps around. The
/// defaults describe an array or a Vector, where the position equals the index.
struct SequenceSlots {
  std::uint64_t head = 0;
  std::uint64_t mask = UINT64_MAX;
  [[nodiscard]] std::uint64_t of(std::uint64_t index) const { return (head + index) & mask; }
};

}  // namespace

ConversionFailure ConversionFailure::current() {
  try {
    throw;
  } catch (const ConversionFailure& failure) {
    return failure;
  } catch (const TrapError& error) {
    if (error.limit == 0) return {"", fmt::format("{}: {}", trap_text(error.kind), error.what)};
    return {"", fmt::format("the migrated state exceeds the limit of {} ({})", error.limit, error.what)};
  } catch (const std::exception& error) {
    return {"", error.what()};
  } catch (...) {
    return {"", "migrate() threw an exception of an unknown type"};
  }
}

void copy_state(const StateView& old, const StateTable& table, std::byte* object) {
  if (running_plan == nullptr) throw StateError("StateView::copy_to() can be called only in a migrate() hook");
  StateConverter::run(*running_plan, old, table, object);
}

StateConverter::StateConverter(ConversionPlan& plan, const StateView& old)
    : plan_(plan), outer_plan_(std::exchange(running_plan, &plan)), old_(old) {}

StateConverter::~StateConverter() {
  running_plan = outer_plan_;
}

void StateConverter::run(ConversionPlan& plan, const StateView& old, const StateTable& table, std::byte* object) {
  const Conversion& how = plan.add(old.type(), table);
  if (!plan.problems().empty()) {
    const auto& [path, what] = plan.problems().front();
    throw ConversionFailure{"", fmt::format("in copy_to(), {} {}", path.empty() ? "the value" : path, what)};
  }
  StateConverter(plan, old).convert(how, old.offset(), object);
}

StateView StateConverter::view(const Conversion& how, std::uint64_t at) const {
  StateView value = old_;
  value.type_ = how.was;
  value.offset_ = at;
  return value;
}

std::string_view StateConverter::bytes(std::uint64_t at, std::uint64_t count) const {
  if (at + count > old_.image_.size()) throw StateError("a value is outside the actor's memory");
  return {reinterpret_cast<const char*>(old_.image_.data()) + at, count};
}

void StateConverter::convert(const Conversion& how, std::uint64_t at, std::byte* to) {
  if (how.step == Conversion::Step::copy) {
    std::memcpy(to, bytes(at, how.was->bytes).data(), how.was->bytes);
  } else if (how.step == Conversion::Step::structure) {
    convert_struct(how, at, to);
  } else if (how.step == Conversion::Step::integer) {
    convert_integer(how, at, to);
  } else if (how.step == Conversion::Step::real) {
    const double value = with_canonical_nan(load_real(bytes(at, how.was->bytes)));
    std::memcpy(to, &value, sizeof value);
  } else {
    require_nesting_limit(++depth_);
    convert_container(how, at, to);
    --depth_;
  }
}

void StateConverter::convert_integer(const Conversion& how, std::uint64_t at, std::byte* to) const {
  const Int128 stored = load_integer(*how.was, bytes(at, how.was->bytes));
  Int128 value = stored;
  if (how.renumbered) {
    const auto found = how.renumbered->find(static_cast<std::int64_t>(stored));
    if (found == how.renumbered->end())
      throw StateError(fmt::format(
          "the stored value {} has no name in the changed enum; list the field in Retires and set it in migrate()",
          stored));
    value = found->second;
  } else if (how.scale != 1) {
    const Int128 end = Int128{1} << (std::min(how.is->bytes, 8U) * 8 - (how.is->kind == "int" ? 1 : 0));
    if (stored > (end - 1) / how.scale || stored < -end / how.scale)
      throw StateError(fmt::format("the stored value {} overflows when it is scaled to the new type's unit", stored));
    value *= how.scale;
  }
  std::memcpy(to, &value, how.is->bytes);
}

void StateConverter::convert_struct(const Conversion& how, std::uint64_t at, std::byte* to) {
  if (how.is.code().is_cursor && !how.parts.empty()) {
    const auto last = view(*how.parts[0].conversion, at).entries();
    if (!last.empty() && plan_.reorders(last[0].value.type()))
      throw StateError(
          "a sweep is in progress with this Cursor, but this release changes the iteration order of a map with the "
          "same key type; upgrade after the sweep has finished");
  }
  for (const Conversion::Part& field : how.parts) {
    try {
      convert(*field.conversion, at + field.old_offset, to + field.new_offset);
    } catch (...) {
      rethrow_within(fmt::format(".{}", field.old_name));
    }
  }
  if (how.hook != nullptr && plan_.calls_hooks()) how.hook(to, view(how, at));
  // The converted value counts as a save.
  if (how.is->is_hosted() && !how.was->is_hosted())
    reinterpret_cast<ChangeLog*>(to + how.is->parts.back().offset)->restart();
}

void StateConverter::convert_container(const Conversion& how, std::uint64_t at, std::byte* to) {
  if (const auto destroy_contents = how.is.code().destroy) {  // A default member initialiser may have added elements.
    destroy_contents(to);
    std::memset(to, 0, how.is->bytes);
  }
  if (how.is_unchanged && how.step != Conversion::Step::array)
    return copy_unchanged(how, old_.image_, at, to, depth_ - 1);
  if (how.step == Conversion::Step::optional) return convert_optional(how, at, to);
  const StateReader old(view(how, at), walk_);
  if (how.step == Conversion::Step::string) return assign_string(how.is, old.bytes(), to);
  if (how.step == Conversion::Step::pool) return convert_pool(how, old, to);
  if (how.step == Conversion::Step::map) return convert_map(how, old, to);
  if (how.step == Conversion::Step::table) return convert_table(how, old, to);
  if (how.step == Conversion::Step::stream) return convert_stream(how, old, to);
  convert_sequence(how, old, to);
}

void StateConverter::convert_optional(const Conversion& how, std::uint64_t at, std::byte* to) {
  if (how.was->kind == how.is->kind && view(how, at).size() == 0) return;
  const Conversion& value = *how.parts[0].conversion;
  construct_value(value.is, to);
  to[value.is->bytes] = std::byte{1};
  convert(value, at, to);
}

void StateConverter::convert_element(const Conversion& how, std::uint64_t at, std::byte* to, std::uint64_t index) {
  try {
    convert(how, at, to);
  } catch (...) {
    rethrow_within(fmt::format("[{}]", index));
  }
}

void StateConverter::convert_sequence(const Conversion& how, const StateReader& old, std::byte* to) {
  const Conversion& element = *how.parts[0].conversion;
  const std::uint64_t element_bytes = element.is->bytes;
  const auto size = static_cast<std::uint32_t>(old.size());
  const bool was_ring = old.kind() == StateReader::Kind::ring;
  const SequenceSlots old_slots = was_ring ? SequenceSlots{old.front(), old.slots() - 1} : SequenceSlots{};
  SequenceSlots slots;
  std::byte* data = to;
  if (how.step != Conversion::Step::array) {
    const bool was_vector = old.kind() == StateReader::Kind::vector;
    std::uint64_t capacity = was_vector ? stored_header<StoredVector>(old).capacity : old.slots();
    if (how.step == Conversion::Step::ring && capacity != 0) capacity = std::bit_ceil(capacity);
    const BlockRef block = capacity == 0 ? BlockRef{} : allocate_block(capacity * element_bytes);
    data = block_at<std::byte>(block);
    if (how.step == Conversion::Step::ring) {
      slots = {old.front(), capacity - 1};
      const StoredRing ring{block, old.front(), size, static_cast<std::uint32_t>(std::bit_width(capacity / 2))};
      std::memcpy(to, &ring, sizeof ring);
    } else {
      const std::uint32_t reserved = was_vector ? stored_header<StoredVector>(old).reserved : 0;
      const StoredVector vector{block, size, static_cast<std::uint32_t>(capacity), reserved};
      std::memcpy(to, &vector, sizeof vector);
    }
  }
  const std::uint64_t old_data = old.storage();
  if (element.step == Conversion::Step::copy && !was_ring) {
    std::memcpy(data, bytes(old_data, size * element_bytes).data(), size * element_bytes);
    return;
  }
  for (std::uint64_t i = 0; i < size; ++i) {
    std::byte* const slot = data + slots.of(i) * element_bytes;
    if (how.step != Conversion::Step::array) construct_value(element.is, slot);
    convert_element(element, old_data + old_slots.of(i) * element.was->bytes, slot, i);
  }
}

void StateConverter::convert_pool(const Conversion& how, const StateReader& old, std::byte* to) {
  const Conversion& object = *how.parts[0].conversion;
  const auto [key_at, object_at, slot_bytes] = EntryLayout::of_pool(*how.is.part(0));
  auto pool = stored_header<StoredPool>(old);
  pool.directory = pool.slots == 0 ? BlockRef{} : allocate_block(pool_directory_bytes);
  BlockRef* segment = block_at<BlockRef>(pool.directory);
  for (std::uint64_t index = 0; index < pool.slots; ++segment) {
    const std::uint64_t count = segment_slots(segment_of(index));
    *segment = allocate_block(count * slot_bytes);
    std::byte* slot = block_at<std::byte>(*segment);
    for (const auto end = std::min<std::uint64_t>(index + count, pool.slots); index < end; ++index) {
      std::memcpy(slot, bytes(old.slot_offset(index), sizeof(PoolSlotHeader)).data(), sizeof(PoolSlotHeader));
      if (const std::optional<StateEntry> entry = old.at(index)) {
        construct_value(object.is, slot + object_at);
        convert_element(object, entry->value.offset(), slot + object_at, index);
      }
      slot += slot_bytes;
    }
  }
  std::memcpy(to, &pool, sizeof pool);
}

/// Copies a stream's events with their numbers and times, so that subscribers' StreamPositions stay valid.
void StateConverter::convert_stream(const Conversion& how, const StateReader& old, std::byte* to) {
  const StreamRetention retention{static_cast<std::uint32_t>(how.is->parameter), how.is->kind.starts_with("held")};
  auto& log = *::new (to) EventLog(old.stream().dropped, old.stream().dropped_time_ns);
  old.for_each([&](const StateEntry& entry) {
    const StateReader stored(entry.value, walk_);
    const auto event = stored_header<StoredEvent>(stored);
    copy_padded(log.append(event, retention),
                std::as_bytes(std::span(stored.bytes())).subspan(sizeof event, event.length));
    return true;
  });
  if (how.was->kind.starts_with("held") && log.size() != old.size())
    throw StateError(
        "the HeldStream's events do not fit in the new stream; raise its capacity, or release() them before upgrading");
}

/// Converts each row outside the table, because its new primary key and index entries depend on the result.
void StateConverter::convert_table(const Conversion& how, const StateReader& old, std::byte* to) {
  const Conversion& row = *how.parts[0].conversion;
  const bool was_map = !how.was->kind.starts_with("table");
  std::vector<std::byte> buffer(row.is->bytes), key;
  old.for_each([&](const StateEntry& entry) {
    try {
      std::ranges::fill(buffer, std::byte{0});
      construct_value(row.is, buffer.data());
      convert(row, entry.value.offset(), buffer.data());
      // The key of a map is not necessarily a field of its value, so it is compared with the primary key.
      if (was_map && !how.is.code().has_key(buffer.data(), convert_key(*how.parts[1].conversion, *entry.key, key)))
        throw StateError(
            "the map's key differs from the row's primary key; list the field in Retires and fill the Table in "
            "migrate()");
      if (!how.is.code().insert_row(to, buffer.data()))
        throw StateError("another row has the same primary key, or the same fields in a UniqueIndex");
    } catch (...) {
      rethrow_within(entry.path());
    }
    return true;
  });
}

/// Returns the bytes of a converted key, which may be in `buffer`.
std::string_view StateConverter::convert_key(const Conversion& key, const StateView& old,
                                             std::vector<std::byte>& buffer) {
  if (key.is->is_string()) return StateReader(old, walk_).bytes();
  if (key.step == Conversion::Step::copy) return bytes(old.offset(), key.is->bytes);
  buffer.assign(key.is->bytes, std::byte{0});
  construct_value(key.is, buffer.data());
  convert(key, old.offset(), buffer.data());
  return {reinterpret_cast<const char*>(buffer.data()), buffer.size()};
}

void StateConverter::convert_map(const Conversion& how, const StateReader& old, std::byte* to) {
  std::vector<std::byte> buffer;
  old.for_each([&](const StateEntry& entry) {
    try {
      std::byte* const value = how.is.code().insert(to, convert_key(*how.parts[0].conversion, *entry.key, buffer));
      if (value == nullptr) throw StateError("the converted key equals another key; merge the entries in migrate()");
      convert(*how.parts[1].conversion, entry.value.offset(), value);
    } catch (...) {
      rethrow_within(entry.path());
    }
    return true;
  });
}

}  // namespace lockstep::detail
