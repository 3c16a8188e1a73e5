// SPDX-License-Identifier: Apache-2.0
#include "protocols/json/json_encoder.hpp"

#include <flatbuffers/flexbuffers.h>
#include <fmt/format.h>
#include <openssl/evp.h>

#include <algorithm>
#include <bit>
#include <cmath>
#include <map>
#include <optional>
#include <ranges>

#include "base/text.hpp"
#include "lockstep/detail/message.hpp"
#include "lockstep/detail/message_types.hpp"
#include "lockstep/fixed.hpp"
#include "lockstep/time.hpp"

namespace lockstep::fbs {
namespace {

using JsonKind = JsonValue::Kind;

/// Maximum number of FlexBuffer values in one message. They have a separate limit, because they take about ten times
/// as long to encode as other values.
constexpr unsigned max_flex_values = 32'768;

bool is_absent(const JsonValue* value) {
  return value == nullptr || value->kind == JsonKind::null;
}

std::string expected_fields(const Object& object) {
  std::string names;
  for (const Field& field : object.fields) {
    if (!field.deprecated) names += (names.empty() ? "" : ", ") + field.name;
  }
  return "; expected fields: " + (names.empty() ? "none" : names);
}

JsonResult<void> write_flex(flexbuffers::Builder& builder, const JsonValue& in, unsigned depth) {
  if (depth > max_message_depth) return in.error("is nested too deeply");
  if (in.kind == JsonKind::object) {
    std::map<std::string, const JsonValue*> members;
    for (const JsonValue& member : in) {
      if (member.name.contains('\0')) return in.error("must not have a key that contains NUL");
      if (!members.emplace(member.name, &member).second) return member.error("is given twice");
    }
    const std::size_t start = builder.StartMap();
    for (const auto& [name, member] : members) {
      builder.Key(name);
      LOCKSTEP_TRY(write_flex(builder, *member, depth + 1));
    }
    builder.EndMap(start);
  } else if (in.kind == JsonKind::array) {
    const std::size_t start = builder.StartVector();
    for (const JsonValue& element : in) LOCKSTEP_TRY(write_flex(builder, element, depth + 1));
    builder.EndVector(start, false, false);
  } else if (in.kind == JsonKind::string) {
    builder.String(std::string(in.text));
  } else if (in.kind == JsonKind::real) {
    builder.Double(std::bit_cast<double>(in.bits));
  } else if (in.kind == JsonKind::natural && in.bits > INT64_MAX) {
    builder.UInt(in.bits);
  } else if (in.kind == JsonKind::natural || in.kind == JsonKind::negative) {
    builder.Int(static_cast<std::int64_t>(in.bits));
  } else if (in.kind == JsonKind::boolean) {
    builder.Bool(in.bits != 0);
  } else {
    builder.Null();
  }
  return {};
}

}  // namespace

JsonResult<std::span<const std::byte>> JsonEncoder::encode(const Object& object, const JsonValue& in) {
  writer_.Clear();
  writer_.DedupVtables(true);
  slots_.clear();
  offsets_.clear();
  bytes_.clear();
  depth_ = vtables_ = flex_values_ = 0;
  if (const JsonValue* const raw = style_ == JsonStyle::exact ? in.find("$raw") : nullptr) {
    const std::string_view message = LOCKSTEP_TRY(parse_base64(*raw, bytes_));
    return std::as_bytes(std::span(message));
  }
  if (object.type.is_inline()) {
    LOCKSTEP_TRY(append_struct(object, in));
    return std::as_bytes(std::span(bytes_));
  }
  writer_.Finish(flatbuffers::Offset<void>(LOCKSTEP_TRY(write_table(object, in))));
  return std::as_bytes(std::span(writer_.GetBufferPointer(), writer_.GetSize()));
}

/// Appends one entry per schema field to slots_, with the field's JSON value, if any. Returns the first entry's index.
JsonResult<std::size_t> JsonEncoder::push_members(const Object& object, const JsonValue& in) {
  if (in.kind != JsonKind::object) return in.error("must be a JSON object" + expected_fields(object));
  const std::size_t first = slots_.size();
  slots_.resize(first + object.fields.size());
  for (const JsonValue& member : in) {
    const auto field = std::ranges::find(object.fields, member.name, &Field::name);
    if (field == object.fields.end()) return member.error("is not a field" + expected_fields(object));
    Slot& slot = slots_[first + static_cast<std::size_t>(field - object.fields.begin())];
    if (std::exchange(slot.value, &member) != nullptr) return member.error("is given twice");
  }
  return first;
}

/// Appends one entry per array element to slots_, sorted by the schema's `key` field if there is one. Returns the first
/// entry's index.
JsonResult<std::size_t> JsonEncoder::push_elements(const Type& type, const JsonValue& in) {
  const std::size_t first = slots_.size();
  const auto fields = type.object == nullptr ? std::span<const Field>() : std::span(type.object->fields);
  const auto key = std::ranges::find(fields, true, &Field::key);
  if (key == fields.end()) {
    for (const JsonValue& element : in) slots_.push_back({&element});
    return first;
  }
  std::multimap<SortKey, const JsonValue*> sorted;
  for (const JsonValue& element : in) sorted.emplace(LOCKSTEP_TRY(sort_key(*key, element)), &element);
  for (const auto& entry : sorted) slots_.push_back({entry.second});
  return first;
}

JsonResult<JsonEncoder::SortKey> JsonEncoder::sort_key(const Field& key, const JsonValue& element) {
  const JsonValue* const value = element.find(key.name);
  if (key.type.kind == Kind::string && !is_absent(value)) return SortKey(0, LOCKSTEP_TRY(parse_string(*value, bytes_)));
  if (key.type.kind > Kind::real || key.array_length != 0) return SortKey();
  if (key.type.kind == Kind::real) {
    const double number = is_absent(value) ? key.default_real : LOCKSTEP_TRY(parse_real(key.type, *value));
    return std::isnan(number) ? SortKey(HUGE_VALL, "nan") : SortKey(number, "");  // NaN has no order, so it goes last.
  }
  const std::uint64_t bits =
      is_absent(value) ? key.default_bits : LOCKSTEP_TRY(parse_integer(key.type, *value, style_));
  return key.type.kind == Kind::signed_integer ? SortKey(static_cast<std::int64_t>(bits), "") : SortKey(bits, "");
}

/// Appends a scalar or a struct to bytes_.
JsonResult<void> JsonEncoder::append_inline(const Type& type, const JsonValue& in) {
  if (type.kind == Kind::structure) return append_struct(*type.object, in);
  std::uint64_t bits = 0;
  if (type.kind == Kind::real) {
    const double number = LOCKSTEP_TRY(parse_real(type, in));
    bits = type.bytes == sizeof(float) ? std::bit_cast<std::uint32_t>(static_cast<float>(number))
                                       : std::bit_cast<std::uint64_t>(number);
  } else {
    bits = LOCKSTEP_TRY(parse_integer(type, in, style_));
  }
  bytes_.append(reinterpret_cast<const char*>(&bits), type.bytes);
  return {};
}

JsonResult<void> JsonEncoder::append_struct(const Object& object, const JsonValue& in) {
  const std::size_t first = LOCKSTEP_TRY(push_members(object, in));
  const std::size_t start = bytes_.size();
  for (std::size_t id = 0; id < object.fields.size(); ++id) {
    const Field& field = object.fields[id];
    const JsonValue* const member = slots_[first + id].value;
    if (is_absent(member)) return in.error(field.name, "is required");
    bytes_.resize(start + field.offset);
    if (field.array_length == 0) {
      LOCKSTEP_TRY(append_inline(field.type, *member));
      continue;
    }
    if (member->kind != JsonKind::array || member->size != field.array_length)
      return member->error(fmt::format("must be an array of {} elements", field.array_length));
    for (const JsonValue& element : *member) LOCKSTEP_TRY(append_inline(field.type, element));
  }
  bytes_.resize(start + object.type.bytes);
  slots_.resize(first);
  return {};
}

JsonResult<Position> JsonEncoder::write_object(const Type& type, const JsonValue& in) {
  if (type.kind == Kind::string) return writer_.write_string(LOCKSTEP_TRY(parse_string(in, bytes_)));
  if (type.kind == Kind::table) return write_table(*type.object, in);
  if (type.kind == Kind::flexbuffer) {
    flex_values_ += in.extent;
    if (style_ == JsonStyle::web && flex_values_ > max_flex_values)
      return in.error(fmt::format("exceeds the limit of {} FlexBuffer values in a message", max_flex_values));
    flexbuffers::Builder builder;
    LOCKSTEP_TRY(write_flex(builder, in, depth_));
    builder.Finish();
    return writer_.write_vector(builder.GetBuffer().data(), builder.GetSize(), 1);
  }
  if (type.kind == Kind::nested_buffer) {
    JsonResult<Position> root;
    const Position vector = writer_.write_nested([&] {
      root = write_object(type.object->type, in);
      return root.value_or(0U);
    });
    return root ? vector : root;
  }
  bytes_.clear();
  LOCKSTEP_TRY(append_inline(type, in));
  return writer_.write_inline(bytes_.data(), bytes_.size(), type.alignment);
}

/// Returns the type of the union member that `tag` selects, or null if the tag is NONE or unknown.
JsonResult<const Type*> JsonEncoder::union_member(const Type& type, const JsonValue& tag) const {
  const Type tag_type{.kind = Kind::unsigned_integer, .bytes = 1, .enumeration = type.enumeration};
  return type.enumeration->member(LOCKSTEP_TRY(parse_integer(tag_type, tag, style_)));
}

JsonResult<Position> JsonEncoder::write_union(const Type& type, const JsonValue& in, const JsonValue& tag) {
  const Type* const member = LOCKSTEP_TRY(union_member(type, tag));
  if (member != nullptr) return write_object(*member, in);
  if (in.kind == JsonKind::null) return 0U;
  return tag.error("must name a member of the union");
}

JsonResult<Position> JsonEncoder::write_unions(const Type& type, const JsonValue& in, const JsonValue& tags) {
  if (in.kind != JsonKind::array) return in.error("must be an array");
  if (tags.kind != JsonKind::array || tags.size != in.size)
    return tags.error("must be an array with one type for each value");
  for (auto value = in.begin(), tag = tags.begin(); value != in.end(); ++value, ++tag)
    offsets_.push_back(LOCKSTEP_TRY(write_union(type, *value, *tag)));
  return pop_offsets(in.size);
}

JsonResult<Position> JsonEncoder::write_vector(const Type& type, const JsonValue& in) {
  if (is_plain_byte(type) && in.kind != JsonKind::array) {
    const std::string_view bytes = LOCKSTEP_TRY(parse_base64(in, bytes_));
    return writer_.write_vector(bytes.data(), bytes.size(), 1);
  }
  if (in.kind != JsonKind::array) return in.error("must be an array");
  const std::size_t first = LOCKSTEP_TRY(push_elements(type, in));
  bytes_.clear();
  for (std::size_t i = first; i < first + in.size; ++i) {
    if (type.is_inline()) {
      LOCKSTEP_TRY(append_inline(type, *slots_[i].value));
    } else {
      offsets_.push_back(LOCKSTEP_TRY(write_object(type, *slots_[i].value)));
    }
  }
  slots_.resize(first);
  return type.is_inline() ? writer_.write_vector(bytes_.data(), in.size, type.bytes) : pop_offsets(in.size);
}

Position JsonEncoder::pop_offsets(std::size_t count) {
  const Position vector = writer_.write_offsets(std::span(offsets_).last(count));
  offsets_.resize(offsets_.size() - count);
  return vector;
}

/// Writes a field's value that is stored outside its table, such as a string or a vector, and returns its position.
/// Returns 0 if the field is absent or is stored in the table itself.
JsonResult<Position> JsonEncoder::write_child(const Object& object, std::size_t id, const JsonValue& parent,
                                              std::size_t first) {
  const Field& field = object.fields[id];
  const JsonValue* const in = slots_[first + id].value;
  const JsonValue* const tag = field.type.kind == Kind::union_value ? slots_[first + id - 1].value : nullptr;
  // JSON null normally means that the field is absent. A FlexBuffer field stores null as a value instead.
  if (field.type.kind == Kind::flexbuffer ? in == nullptr : is_absent(in)) {
    const bool has_tag = style_ == JsonStyle::web && in == nullptr && !is_absent(tag) &&
                         (field.is_vector || LOCKSTEP_TRY(union_member(field.type, *tag)) != nullptr);
    if (field.required || has_tag) return parent.error(field.name, "is required");
    return 0U;
  }
  if (field.type.kind == Kind::union_value) {
    if (is_absent(tag)) return parent.error(object.fields[id - 1].name, "is required");
    return field.is_vector ? write_unions(field.type, *in, *tag) : write_union(field.type, *in, *tag);
  }
  if (field.is_vector) return write_vector(field.type, *in);
  return field.type.is_inline() ? 0U : write_object(field.type, *in);
}

JsonResult<Position> JsonEncoder::write_table(const Object& object, const JsonValue& in) {
  if (++depth_ > max_message_depth) return in.error("is nested too deeply");
  const std::size_t first = LOCKSTEP_TRY(push_members(object, in));
  for (std::size_t id = 0; id < object.fields.size(); ++id) {
    const Position child = LOCKSTEP_TRY(write_child(object, id, in, first));
    slots_[first + id].child = child;
  }
  const Position start = writer_.StartTable();
  for (std::size_t id = 0; id < object.fields.size(); ++id) {
    const Type& type = object.fields[id].type;
    if (const Slot slot = slots_[first + id]; slot.child != 0) {
      writer_.add_offset(id, slot.child);
    } else if (!is_absent(slot.value)) {
      bytes_.clear();
      LOCKSTEP_TRY(append_inline(type, *slot.value));
      writer_.add_inline(id, bytes_.data(), bytes_.size(), type.alignment);
    }
  }
  slots_.resize(first);
  --depth_;
  return end_table(start);
}

/// Finishes a table. Stops deduplicating vtables once there are many, because FlatBufferBuilder compares each new
/// vtable with all earlier ones, which takes quadratic time.
Position JsonEncoder::end_table(Position start) {
  constexpr unsigned max_shared_vtables = 128;
  if (vtables_ > max_shared_vtables) writer_.DedupVtables(false);
  const Position table = writer_.EndTable(start);
  if (writer_.GetSize() != table) ++vtables_;
  return table;
}

Result<std::vector<std::byte>> message_from_json(const Object& type, std::string_view text, JsonStyle style) {
  JsonDocument document;
  if (const auto parsed = document.parse(text); !parsed)
    return fail(ErrorCode::usage, parsed.error().text(type.name) + expected_fields(type));
  JsonEncoder encoder(style);
  const auto encoded = encoder.encode(type, document.root());
  if (!encoded) return fail(ErrorCode::usage, encoded.error().text(type.name));
  std::vector payload(encoded->begin(), encoded->end());
  if (!verify_message(type, payload)) return fail(ErrorCode::usage, type.name + " is malformed or nested too deeply");
  return payload;
}

namespace {

std::optional<std::uint64_t> bits_of_names(const Enum& enumeration, std::string_view names) {
  std::uint64_t bits = 0;
  std::size_t count = 0;
  for (const auto name : std::views::split(names, ' ')) {
    const auto found =
        std::ranges::find(enumeration.values, std::string_view(name.begin(), name.end()), &Enum::Value::name);
    if (found == enumeration.values.end()) return std::nullopt;
    bits |= found->bits;
    ++count;
  }
  return count == 1 || enumeration.bit_flags ? std::optional(bits) : std::nullopt;
}

/// Rejects a JSON number with a fraction, because the sender or the parser may have rounded it.
JsonResult<std::uint64_t> parse_decimal_field(std::uint32_t decimals, const JsonValue& in) {
  const std::string whole = in.kind == JsonKind::natural    ? std::to_string(in.bits)
                            : in.kind == JsonKind::negative ? std::to_string(static_cast<std::int64_t>(in.bits))
                                                            : "";
  if (const auto units = detail::parse_fixed(whole.empty() ? in.text : whole, decimals))
    return static_cast<std::uint64_t>(*units);
  char min[detail::fixed_text_bytes], max[detail::fixed_text_bytes];
  return in.error(fmt::format(R"(must be a string with at most {}, from "{}" to "{}")",
                              pluralize(decimals, "decimal place"), detail::format_fixed(INT64_MIN, decimals, min),
                              detail::format_fixed(INT64_MAX, decimals, max)));
}

JsonResult<std::uint64_t> parse_time_field(const JsonValue& in) {
  if (const std::optional<Time> time = parse_time(in.text))
    return static_cast<std::uint64_t>(time->time_since_epoch().count());
  return in.error(R"(must be an RFC 3339 time with a zone, such as "2026-01-07T10:00:03.25Z", from 1677-09-22 to )"
                  "2262-04-11");
}

JsonResult<std::uint64_t> parse_duration_field(const JsonValue& in) {
  if (const std::optional<Duration> duration = parse_duration(in.text))
    return static_cast<std::uint64_t>(duration->count());
  return in.error(R"(must be an RFC 3339 duration of up to 292 years, such as "PT1H30M" or "P2DT0.5S", without months )"
                  "or years");
}

/// Converts a JSON number or decimal string to an integer. Returns nullopt if it is invalid or outside `range`.
std::optional<std::uint64_t> integer_within(const IntegerRange& range, const JsonValue& in) {
  if (in.kind == JsonValue::Kind::negative || in.text.starts_with('-')) {
    const auto number = in.text.empty() ? static_cast<std::int64_t>(in.bits) : parse_decimal<std::int64_t>(in.text);
    return number && *number >= range.min ? std::optional(static_cast<std::uint64_t>(*number)) : std::nullopt;
  }
  const auto number = in.kind == JsonValue::Kind::natural ? in.bits : parse_decimal<std::uint64_t>(in.text);
  return number && *number <= range.max ? number : std::nullopt;
}

}  // namespace

IntegerRange range_of(const Type& integer) {
  const bool is_signed = integer.kind == Kind::signed_integer;
  const std::uint64_t max = UINT64_MAX >> (64 - 8 * integer.bytes + (is_signed ? 1 : 0));
  return {is_signed ? -static_cast<std::int64_t>(max) - 1 : 0, max};
}

JsonResult<std::uint64_t> parse_integer(const Type& type, const JsonValue& in, JsonStyle style) {
  if (type.decimals != 0) return parse_decimal_field(type.decimals, in);
  if (type.time_kind != TimeKind::none)
    return type.time_kind == TimeKind::time ? parse_time_field(in) : parse_duration_field(in);

  const IntegerRange range = range_of(type);
  const std::optional<std::uint64_t> number = integer_within(range, in);
  if (number && style == JsonStyle::exact) return *number;
  if (type.kind == Kind::boolean) {
    if (in.kind == JsonValue::Kind::boolean) return in.bits;
    return in.error("must be true or false");
  }
  if (number) return *number;  // An enum can hold a value that its schema does not declare.
  if (type.enumeration != nullptr) {
    const auto bits = in.kind == JsonValue::Kind::string ? bits_of_names(*type.enumeration, in.text) : std::nullopt;
    if (bits) return *bits;
    return in.error("must be one of " + join(type.enumeration->values, ", ", &Enum::Value::name));
  }
  return in.error(fmt::format("must be an integer from {} to {}", range.min, range.max));
}

bool names_non_finite(std::string_view text) {
  return text == "nan" || text == "-nan" || text == "inf" || text == "-inf";
}

JsonResult<double> parse_real(const Type& type, const JsonValue& in) {
  if (in.kind == JsonValue::Kind::natural) return static_cast<double>(in.bits);
  if (in.kind == JsonValue::Kind::negative) return static_cast<double>(static_cast<std::int64_t>(in.bits));
  const auto number = std::bit_cast<double>(in.bits);
  if (in.kind == JsonValue::Kind::real && (type.bytes == sizeof(double) || std::isfinite(static_cast<float>(number))))
    return number;
  if (names_non_finite(in.text)) return std::strtod(std::string(in.text).c_str(), nullptr);
  return in.error(fmt::format(R"(must be a {}-bit floating-point number, "nan", "inf" or "-inf")", 8 * type.bytes));
}

JsonResult<std::string_view> parse_base64(const JsonValue& in, std::string& buffer) {
  // Reject white space and '-' here, because OpenSSL's decoder would silently skip them at the ends of the text.
  if (in.kind != JsonValue::Kind::string || std::ranges::any_of(in.text, [](char c) { return c <= ' ' || c == '-'; }))
    return in.error("must be a base64 string");
  if (in.text.empty()) return in.text;
  buffer.resize(in.text.size());
  const int length =
      EVP_DecodeBlock(reinterpret_cast<unsigned char*>(buffer.data()),
                      reinterpret_cast<const unsigned char*>(in.text.data()), static_cast<int>(in.text.size()));
  const int padding = in.text.ends_with("==") ? 2 : in.text.ends_with('=') ? 1 : 0;
  if (length < padding || std::ranges::count(in.text, '=') != padding) return in.error("must be a base64 string");
  return std::string_view(buffer).substr(0, static_cast<std::size_t>(length - padding));
}

JsonResult<std::string_view> parse_string(const JsonValue& in, std::string& buffer) {
  if (in.kind == JsonValue::Kind::string) return in.text;
  if (in.size == 1 && in.find("base64") != nullptr) return parse_base64(*in.begin(), buffer);
  return in.error("must be a string");
}

}  // namespace lockstep::fbs
