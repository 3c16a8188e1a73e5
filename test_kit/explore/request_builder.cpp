// SPDX-License-Identifier: Apache-2.0
#include "test_kit/explore/request_builder.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <bit>

#include "base/json_text.hpp"
#include "lockstep/time.hpp"
#include "protocols/json/json_encoder.hpp"

namespace lockstep::explore {
namespace {

constexpr std::size_t max_own_values = 12;
constexpr int max_optional_depth = 4;

Int128 power_of_ten(std::uint64_t exponent) {
  Int128 power = 1;
  while (exponent-- != 0) power *= 10;
  return power;
}

nlohmann::json number_json(Int128 value, const fbs::Type& type) {
  if (type.time_kind != fbs::TimeKind::none) {
    const Duration count(static_cast<std::int64_t>(std::clamp<Int128>(value, INT64_MIN, INT64_MAX)));
    return type.time_kind == fbs::TimeKind::time ? format_time(Time(count)) : format_duration(count);
  }

  const std::uint32_t decimals = type.decimals;
  if (decimals == 0)
    return value < 0 ? nlohmann::json(static_cast<std::int64_t>(value))
                     : nlohmann::json(static_cast<std::uint64_t>(value));
  std::string digits = fmt::format("{:0{}}", value < 0 ? -value : value, decimals + 1);
  digits.insert(digits.size() - decimals, 1, '.');
  if (value < 0) digits.insert(0, 1, '-');
  return digits;
}

/// Returns the type of a value that number_in() accepts, as far as number_json() needs it.
fbs::Type type_of_number(const nlohmann::json& number) {
  const fbs::TimeKind time_kind = time_kind_of(number);
  if (!number.is_string() || time_kind != fbs::TimeKind::none) return {.time_kind = time_kind};

  const auto& text = number.get_ref<const std::string&>();
  return {.decimals = static_cast<std::uint32_t>(text.size() - text.find('.') - 1)};
}

/// Returns the unit of an integer whose name says that it counts time, such as "end_ms". Returns 0 for another name.
std::int64_t time_unit_ns(std::string_view name) {
  constexpr std::pair<std::string_view, std::int64_t> units[] = {
      {"_s", 1'000'000'000}, {"_ms", 1'000'000}, {"_us", 1000}, {"_ns", 1}};
  for (const auto& [suffix, unit_ns] : units)
    if (name.ends_with(suffix)) return unit_ns;
  return 0;
}

/// Returns a number in units of 10^-decimals, or nullopt if it is not a number or has more digits.
std::optional<Int128> units_in(const nlohmann::json& value, std::uint32_t decimals) {
  const std::optional<Int128> number = number_in(value);
  if (!number) return std::nullopt;

  const std::uint32_t own_decimals = type_of_number(value).decimals;
  return own_decimals <= decimals ? std::optional(*number * power_of_ten(decimals - own_decimals)) : std::nullopt;
}

std::string small_string(std::uint64_t number) {
  return {static_cast<char>('a' + number % 26)};
}

std::string small_uuid(std::uint64_t number) {
  return fmt::format("00000000-0000-4000-8000-{:012}", number + 1);
}

}  // namespace

Habits::Habits(std::uint64_t its_seed, Random& random) : seed(its_seed) {
  Random sizes(seed);
  keys = sizes.one_of({1U, 2U, 2U, 2U, 3U, 3U});
  first_key = sizes.one_of({0U, 1U, 1U, 1U, 1U, 1U});
  large_rate = sizes.one_of({0U, 0U, 0U, 0U, 0U, 50U, 80U, 100U});
  large_bits = sizes.one_of<std::uint64_t>({32, 64, 64, 64, 16 + sizes.below(48)});
  is_generous = sizes.percent(75);
  blind_rate = random.one_of({2U, 4U, 12U});
  edge_rate = random.one_of({0U, 0U, 0U, 0U, 3U, 6U, 25U});
  absence_rate = random.one_of({0U, 0U, 0U, 0U, 3U, 20U});
}

/// The choice of one value.
class RequestBuilder::Draw {
 public:
  /// An identifier is either right or wrong, so the model decides it. Amounts must stay varied.
  enum class Role { identifier, amount };
  /// A candidate is a number that the caller interprets, or a copy.
  struct Candidate {
    Int128 number = 0;
    const nlohmann::json* copy = nullptr;
    bool is_new = true;  ///< It is neither a copy nor a bound.
    std::uint64_t choice = 0;
  };

  Draw(RequestBuilder& builder, std::uint32_t field, Role role)
      : builder_(builder),
        field_(field),
        id_(hash_of({builder.request_.message_type, field})),
        role_(role),
        is_blind_(builder.random_.percent(builder.habits_.blind_rate)),
        lottery_(builder.random_) {
    if (role != Role::identifier) return;
    is_free_ = builder.context_.experience.choices.estimate(choice_of(name_id("unusual")), 0.3) > 0.6;
  }

  /// Returns true for an identifier that succeeds with any value, such as the name of a new account. The model would
  /// favour ever new values there, and the requests of a run would never meet.
  [[nodiscard]] bool is_free() const { return is_free_; }

  [[nodiscard]] std::uint32_t field() const { return field_; }
  /// Returns numbers that are the same for this field throughout the run, so that deposits can be large while prices
  /// are small.
  [[nodiscard]] Random habit(std::string_view topic) const {
    return Random(hash_of({builder_.habits_.seed, id_, name_id(topic)}));
  }

  void offer(std::string_view source, double guess, Int128 number) { offer(name_id(source), guess, number); }
  void offer(std::uint64_t source, double guess, Int128 number) { enter(source, guess, {.number = number}); }

  /// Offers the values of the precedents. `suitability(value)` is a factor of the guess, and 0 for an impossible value.
  void offer_copies(std::string_view name, const std::function<double(const nlohmann::json&)>& suitability) {
    const auto& [main, other] = builder_.basis_.precedents;
    const Precedent* const precedents[] = {main.get(), other.get(), &builder_.own_};
    constexpr double weights[] = {1, 0.4, 0.4};
    for (std::size_t i = 0; i < std::size(precedents); ++i) {
      if (precedents[i] == nullptr) continue;
      const NamedValue* const key = precedents[i] != &builder_.own_ ? &precedents[i]->key() : nullptr;
      for (const NamedValue& each : precedents[i]->values) {
        const double factor = weights[i] * suitability(each.value);
        if (factor == 0) continue;
        enter(precedents[i]->kind + each.id + (i << 32U), factor * guess_for(each, &each == key, name),
              {.copy = &each.value, .is_new = false});
      }
    }
  }

  /// Offers the bounds of the field, which share the weight `guess`.
  void offer_bounds(double guess) {
    const std::span<const Bound> bounds = builder_.bounds_of(field_);
    for (const Bound& bound : bounds)
      enter(bound.site, guess / static_cast<double>(bounds.size()), {.number = bound.value, .is_new = false});
  }

  /// Returns the winner, and notes the trial.
  Candidate finish() {
    builder_.basis_.trials.push_back({winner_.choice, static_cast<float>(builder_.basis_.chance)});
    return winner_;
  }

 private:
  [[nodiscard]] std::uint64_t choice_of(std::uint64_t source) const { return hash_of({id_ + source}); }

  [[nodiscard]] double guess_for(const NamedValue& copied, bool is_innermost_key, std::string_view name) const {
    if (are_related(name, copied.name)) return copied.is_key && role_ == Role::identifier && !is_free_ ? 40 : 8;
    if (role_ == Role::amount) return copied.is_key ? 0.4 : 0.6;
    return is_free_ ? 0.02 : is_innermost_key ? 12 : 1.5;
  }

  void enter(std::uint64_t source, double guess, Candidate candidate) {
    candidate.choice = choice_of(source);
    const double lift = is_blind_ ? 1 : builder_.context_.experience.choices.estimate(candidate.choice);
    const double square = lift * lift;
    if (lottery_.enter(guess * (role_ == Role::identifier && !is_free_ ? square * square * lift : square)))
      winner_ = candidate;
  }

  RequestBuilder& builder_;
  std::uint32_t field_;
  std::uint64_t id_;
  Role role_;
  bool is_blind_;
  bool is_free_ = false;
  Lottery lottery_;
  Candidate winner_;
};

RequestBuilder::RequestBuilder(const Context& context, Basis& basis, Step& request)
    : context_(context),
      habits_(context.habits),
      random_(context.random),
      basis_(basis),
      request_(request),
      type_(*context.application.message_types().find(request.message_type)) {}

void RequestBuilder::build() {
  make_key();
  request_.fields = json_text(make_object(type_, 0));
  make_principal();
}

void RequestBuilder::vary() {
  if (type_.fields.empty() || random_.percent(25)) return random_.percent(50) ? make_key() : make_principal();
  nlohmann::json fields = parse_json(request_.fields);
  add_field(fields, type_, random_.below(type_.fields.size()), 0);
  request_.fields = json_text(fields);
}

void RequestBuilder::move_to(const Bound& bound) {
  if (bound.field == name_id(principal_field)) request_.principal = static_cast<Principal>(bound.value);
  nlohmann::json fields = parse_json(request_.fields);
  for_each_scalar(fields, "", [&](const std::string& name, nlohmann::json& value) {
    if (name_id(name) != bound.field || !number_in(value)) return;
    const Int128 limit = bound.value;
    value =
        number_json(random_.one_of({limit, limit, limit, limit + 1, limit - 1, limit / 2 + 1}), type_of_number(value));
  });
  request_.fields = json_text(fields);
}

// Keys and principals.

void RequestBuilder::make_key() {
  const ActorType& type = *context_.application.actor(request_.target.type);
  const KeyRule& rule = type.keys;
  const auto address_of = [&](const nlohmann::json& value) -> std::optional<Address> {
    if (!rule.is_integer()) return value.is_string() ? rule.parse(type.id, value.get<std::string>()) : std::nullopt;
    if (!value.is_number_unsigned()) return std::nullopt;
    return Address{type.id, 0, std::clamp(value.get<std::uint64_t>(), rule.first, rule.last)};
  };
  const std::shared_ptr<const Precedent>& main = basis_.precedents[0];
  Draw draw(*this, name_id(key_field), Draw::Role::identifier);
  // A run gets further with one market than with three, but it may need several traders.
  const bool is_single = Random(hash_of({habits_.seed, type.id})).percent(50);
  // Only an actor with a user's key has an owner, so half of the runs use such keys.
  const bool has_owners = std::ranges::count(type.handlers, Access::owner, &Handler::access) != 0 &&
                          Random(hash_of({habits_.seed, type.id, first_user})).percent(50);
  const std::uint64_t first_key = habits_.first_key + (has_owners ? first_user : 0);
  offer_identifiers(draw, rule.is_integer() ? std::max(rule.first, first_key) : 0, is_single ? 1 : habits_.keys);
  const double loyalty = is_single ? 20 : draw.is_free() ? 1 : 4;
  draw.offer_copies(field_for(type), [&](const nlohmann::json& value) {
    const std::optional<Address> address = address_of(value);
    return !address ? 0 : main != nullptr && *address == main->actor ? loyalty : 0.3;
  });
  const Draw::Candidate winner = draw.finish();
  auto number = static_cast<std::uint64_t>(winner.number);
  if (winner.copy != nullptr) {
    request_.target = *address_of(*winner.copy);
  } else if (rule.is_integer()) {
    if (random_.percent(habits_.edge_rate / 2)) number = random_.one_of({rule.first, rule.last});
    request_.target = *address_of(number);
  } else {
    request_.target = Address::of(
        type.id, StringKey::of(rule.kind == KeyRule::Kind::uuid ? small_uuid(number) : small_string(number)));
  }
  own_.values.push_back(key_of(type, request_.target));
}

void RequestBuilder::make_principal() {
  Draw draw(*this, name_id(principal_field), Draw::Role::identifier);
  offer_identifiers(draw, 1, std::max<std::uint64_t>(habits_.keys, 2), first_user);
  draw.offer("anonymous", 0.3, anonymous);
  if (request_.target.string_key.empty()) draw.offer("key", 2, request_.target.key);
  draw.offer_copies(principal_field, [&](const nlohmann::json& value) {
    if (!value.is_number_unsigned() || value.get<Principal>() == anonymous) return 0.0;
    return value.get<Principal>() <= habits_.keys + 1 ? 1.0 : 0.1;
  });
  const Draw::Candidate winner = draw.finish();
  request_.principal = winner.copy != nullptr ? winner.copy->get<Principal>() : static_cast<Principal>(winner.number);

  // A node would reject this user, so a service takes its place.
  const Access access = context_.application.find(request_.target.type, request_.message_type)->access;
  if (!admits(access, request_.principal, request_.target.key)) request_.principal %= first_user;
}

/// Most identifiers come from a small range, so that requests meet. An unusual one reveals what it is compared with.
void RequestBuilder::offer_identifiers(Draw& draw, std::uint64_t first, std::uint64_t count, std::uint64_t gap) {
  draw.offer("usual", 6, first + random_.below(count));
  draw.offer("serial", draw.habit("serial").percent(15) ? 6 : 0.5, first + context_.serial);
  draw.offer("unusual", draw.is_free() ? 0.03 : 1, first + gap + random_.below(8));
  draw.offer_bounds(draw.is_free() ? 0.05 : 1);
}

std::span<const Bound> RequestBuilder::bounds_of(std::uint32_t field) const {
  const auto found = context_.experience.bounds.find(field);
  return found != context_.experience.bounds.end() ? std::span(found->second) : std::span<const Bound>();
}

// Fields.

nlohmann::json RequestBuilder::make_object(const fbs::Object& object, int depth) {
  nlohmann::json members = nlohmann::json::object();
  // A table that requires itself has no finite value. The encoder rejects the result.
  for (std::size_t id = 0; id < object.fields.size() && depth < 16; ++id) add_field(members, object, id, depth);
  return members;
}

void RequestBuilder::add_field(nlohmann::json& to, const fbs::Object& object, std::size_t id, int depth) {
  const fbs::Field& field = object.fields[id];
  const bool is_union_tag = id + 1 < object.fields.size() && object.fields[id + 1].type.kind == fbs::Kind::union_value;
  if (field.deprecated || is_union_tag) return;
  const bool is_union = field.type.kind == fbs::Kind::union_value;
  to.erase(field.name);
  if (is_union) to.erase(field.name + "_type");
  const bool is_too_large = !field.type.is_inline() && (depth >= max_optional_depth || values_left_ <= 0);
  if (!object.type.is_inline() && !field.required && (is_too_large || random_.percent(habits_.absence_rate))) return;
  if (is_union && field.type.enumeration->values.size() < 2) return;

  std::uint64_t count = field.array_length != 0 ? field.array_length : 1;
  if (field.is_vector)
    count =
        random_.percent(habits_.edge_rate) ? random_.one_of<std::uint64_t>({0, 0, 17, 70, 1100}) : 1 + random_.below(3);
  nlohmann::json values = nlohmann::json::array(), tags = nlohmann::json::array();
  for (std::uint64_t i = 0; i < count && (!field.is_vector || values_left_ > 0); ++i) {
    const fbs::Type* type = &field.type;
    if (is_union) {
      const auto& member = type->enumeration->values[1 + random_.below(type->enumeration->values.size() - 1)];
      tags.push_back(member.name);
      type = &member.member;
    }
    values.push_back(make_value(*type, field.name, depth));
    if (own_.values.size() < max_own_values && values.back().is_primitive())
      own_.values.emplace_back(field.name, values.back());
  }
  const bool is_list = field.is_vector || field.array_length != 0;
  if (is_union) to[field.name + "_type"] = std::move(is_list ? tags : tags[0]);
  to[field.name] = std::move(is_list ? values : values[0]);
}

nlohmann::json RequestBuilder::make_value(const fbs::Type& type, const std::string& name, int depth) {
  --values_left_;
  if (type.object != nullptr) return make_object(*type.object, depth + 1);
  if (type.kind == fbs::Kind::boolean) return random_.percent(50);
  if (type.kind == fbs::Kind::string || type.kind == fbs::Kind::flexbuffer) return make_string(name);
  if (type.kind == fbs::Kind::real) return make_real(name);
  if (type.enumeration != nullptr && !type.enumeration->values.empty()) return make_enum(type, name);
  const fbs::IntegerRange range = fbs::range_of(type);
  return number_json(std::clamp<Int128>(make_integer(type, name), range.min, range.max), type);
}

nlohmann::json RequestBuilder::make_real(const std::string& name) {
  if (random_.percent(habits_.edge_rate))
    return random_.one_of<nlohmann::json>({0.0, -1.0, 0.1, 1e-30, 3e38, -3e38, "nan", "inf", "-inf"});
  Draw draw(*this, name_id(name), Draw::Role::amount);
  draw.offer("quarters", 6, random_.below(41));
  draw.offer_copies(name, &nlohmann::json::is_number_float);
  const Draw::Candidate winner = draw.finish();
  return winner.copy != nullptr ? *winner.copy : nlohmann::json(static_cast<double>(winner.number) / 4);
}

nlohmann::json RequestBuilder::make_enum(const fbs::Type& type, const std::string& name) {
  const std::vector<fbs::Enum::Value>& values = type.enumeration->values;
  // The native protocol accepts a value that the schema does not declare.
  if (random_.percent(habits_.edge_rate / 2)) return fbs::range_of(type).max;
  if (type.enumeration->bit_flags)
    return random_.percent(20) ? 0 : random_.pick(values).bits | random_.pick(values).bits;
  const auto find = [&](const nlohmann::json& earlier) {
    const auto* const text = earlier.get_ptr<const std::string*>();
    return std::ranges::find_if(values, [&](const fbs::Enum::Value& each) {
      return text != nullptr ? *text == each.name : number_in(earlier) == each.bits;
    });
  };
  Draw draw(*this, name_id(name), Draw::Role::amount);
  for (std::size_t i = 0; i < values.size(); ++i) draw.offer(i, 10 / static_cast<double>(values.size()), i);
  draw.offer_copies(name, [&](const nlohmann::json& earlier) { return find(earlier) != values.end(); });
  const Draw::Candidate winner = draw.finish();
  return winner.copy != nullptr ? find(*winner.copy)->name : values[static_cast<std::size_t>(winner.number)].name;
}

nlohmann::json RequestBuilder::make_string(const std::string& name) {
  if (random_.percent(habits_.edge_rate))
    return random_.one_of<std::string>({"", "", " ", "A", "0", "-1", "\xc3\xa9", std::string(1, '\0'), small_uuid(0),
                                        std::string(13, 'x'), std::string(65, 'x'),
                                        std::string(values_left_ > 1900 ? 300 : 20, 'x')});
  Draw draw(*this, name_id(name), Draw::Role::identifier);
  offer_identifiers(draw, 0, habits_.keys);
  draw.offer_copies(name, [](const nlohmann::json& value) {
    return value.is_string() && time_kind_of(value) == fbs::TimeKind::none;
  });
  const Draw::Candidate winner = draw.finish();
  return winner.copy != nullptr ? *winner.copy
                                : nlohmann::json(small_string(static_cast<std::uint64_t>(winner.number)));
}

// Numbers. A decimal counts in its units.

bool RequestBuilder::is_identifier(const std::string& name) const {
  // A price can be the key of a row too, so some runs treat a key as an amount.
  if (Random(habits_.seed + name_id(name)).percent(5)) return false;
  const auto is_its_key = [&](const NamedValue& each) { return each.is_key && are_related(name, each.name); };
  const std::shared_ptr<const Precedent>& main = basis_.precedents[0];
  const bool is_named_so =
      name == "id" || name.ends_with("_id") || (main != nullptr && std::ranges::any_of(main->values, is_its_key));
  const double belief =
      context_.experience.choices.estimate(Experience::holds_key(name_id(name)), is_named_so ? 1 : 0.45, 2);
  return belief > 0.3 + 0.3 * random_.fraction();
}

Int128 RequestBuilder::make_integer(const fbs::Type& type, const std::string& name) {
  if (type.time_kind != fbs::TimeKind::none) return make_time(type.time_kind, name, 1);

  const std::int64_t unit_ns = type.bytes >= 4 && type.decimals == 0 ? time_unit_ns(name) : 0;
  if (unit_ns == 0) return make_number(type, name);

  // The name does not tell a time from a duration.
  Draw draw(*this, name_id(name) + name_id("kind"), Draw::Role::identifier);
  for (const fbs::TimeKind kind : {fbs::TimeKind::none, fbs::TimeKind::time, fbs::TimeKind::duration})
    draw.offer(std::to_underlying(kind), kind == fbs::TimeKind::time ? 2 : 1, std::to_underlying(kind));
  const auto kind = static_cast<fbs::TimeKind>(draw.finish().number);
  return kind == fbs::TimeKind::none ? make_number(type, name) : make_time(kind, name, unit_ns);
}

/// Takes an origin, such as the present or a time in the state, and then a distance from it.
Int128 RequestBuilder::make_time(fbs::TimeKind kind, const std::string& name, std::int64_t unit_ns) {
  if (random_.percent(habits_.edge_rate)) return edge_number(INT64_MIN, INT64_MAX);

  Draw origin(*this, name_id(name), Draw::Role::amount);
  origin.offer("present", 8, kind == fbs::TimeKind::time ? context_.now_ns / unit_ns : 0);
  origin.offer_bounds(unit_ns == 1 ? 1 : 0.3);
  origin.offer_copies(name, [&](const nlohmann::json& value) {
    const bool is_alike = time_kind_of(value) == kind && number_in(value) != 0;
    const bool is_near = value.is_number_integer() && *number_in(value) > context_.now_ns / unit_ns / 2;
    return is_alike || (is_near && kind == fbs::TimeKind::time) ? 3.0 : 0.0;
  });
  const Draw::Candidate winner = origin.finish();
  const Int128 start =
      winner.copy != nullptr ? *number_in(*winner.copy) / (winner.copy->is_string() ? unit_ns : 1) : winner.number;

  Draw distance(*this, static_cast<std::uint32_t>(winner.choice), Draw::Role::amount);
  distance.offer("same", winner.is_new ? 1 : 4, 0);
  distance.offer("just after", 0.3, 1);
  distance.offer("just before", 0.3, -1);
  for (const std::int64_t span_s : {1, 60, 3600, 86'400, 7 * 86'400}) {
    const Int128 span = Int128{span_s} * (1 + random_.below(3)) * 1'000'000'000 / unit_ns;
    distance.offer(static_cast<std::uint64_t>(span_s), 2, span);
    distance.offer(static_cast<std::uint64_t>(-span_s), 0.15, -span);
  }
  return start + distance.finish().number;
}

Int128 RequestBuilder::make_number(const fbs::Type& type, const std::string& name) {
  const fbs::IntegerRange range = fbs::range_of(type);
  const bool is_amount = !is_identifier(name);
  Draw draw(*this, name_id(name), is_amount ? Draw::Role::amount : Draw::Role::identifier);
  if (random_.percent(is_amount && draw.habit("edges").percent(25) ? 3 * habits_.edge_rate : habits_.edge_rate / 2))
    return edge_number(range.min, range.max);
  const bool is_deposit = context_.experience.is_deposit(request_.message_type, draw.field());
  const bool is_generous = is_deposit && habits_.is_generous;
  // An amount that spends a large deposit must often be large too.
  const bool has_large_funds = context_.largest_deposit >= min_large_amount;
  const std::uint64_t large_rate = std::max<std::uint64_t>(habits_.large_rate, has_large_funds ? 30 : 0);
  const bool is_large = draw.habit("large").percent(is_generous ? 2 * large_rate : large_rate);
  if (is_amount) {
    offer_amounts(draw, type, is_generous && !is_large);
    const char* const source = has_large_funds ? "large with funds" : "large";
    if (is_large) draw.offer(source, 60, large_amount(draw.field(), range.max, is_deposit));
  } else {
    offer_identifiers(draw, habits_.first_key, habits_.keys);
  }
  draw.offer_copies(name, [&](const nlohmann::json& value) {
    const std::optional<Int128> units = units_in(value, type.decimals);
    if (!units || *units < range.min || *units > range.max) return 0.0;
    if (!is_amount) return 1.0;
    return *units == 0 ? 0.1 : is_large && *units >= min_large_amount ? 20.0 : 1.0;
  });
  const Draw::Candidate winner = draw.finish();
  const Int128 number = winner.copy != nullptr ? *units_in(*winner.copy, type.decimals) : winner.number;
  return is_amount && !winner.is_new ? adjust(number, winner.choice, type) : number;
}

void RequestBuilder::offer_amounts(Draw& draw, const fbs::Type& type, bool is_generous) {
  const Int128 unit = power_of_ten(type.decimals);
  const std::uint64_t fraction =
      draw.habit("fractions").percent(30) ? random_.below(static_cast<std::uint64_t>(unit)) : 0;
  const auto usual_limit = draw.habit("size").one_of({2U, 2U, 4U, 10U, 10U, 100U, 1000U, 10'000U, 1'000'000U});
  double generous_guess = 0.2;
  for (const std::uint64_t limit : {2U, 4U, 10U, 100U, 1000U, 10'000U, 1'000'000U}) {
    const double guess = is_generous ? generous_guess : limit == usual_limit ? 8 : 0.7;
    draw.offer(limit, guess, (1 + random_.below(limit)) * unit + fraction);
    generous_guess *= 2.5;
  }
  draw.offer("zero", habits_.first_key == 0 ? 2 : 0.3, 0);
  draw.offer("serial", 0.2, context_.serial * unit);
  draw.offer_bounds(draw.habit("bounds").percent(25) ? 6 : 1);
  if (type.bytes < 4 || type.decimals != 0) return;
  const Int128 deadline_s = context_.now_ns / 1'000'000'000 + random_.one_of({2, 60, 3600, 86'400});
  draw.offer("deadline_s", 0.05, deadline_s);
  if (type.bytes < 8) return;
  draw.offer("deadline_ms", 0.05, deadline_s * 1000);
  draw.offer("deadline_ns", 0.05, deadline_s * 1'000'000'000);
}

/// Returns an amount that a handler may still accept, but of which a sum or a product overflows.
Int128 RequestBuilder::large_amount(std::uint32_t field, Int128 max, bool is_deposit) {
  const Int128 ceiling = std::min(max, (Int128{1} << habits_.large_bits) - 1);
  Draw draw(*this, field + name_id("large"), Draw::Role::amount);
  draw.offer("ceiling", 4, ceiling);
  if (context_.largest_deposit >= min_large_amount && context_.largest_deposit <= max)
    draw.offer("affordable", is_deposit ? 3 : 10, context_.largest_deposit);
  draw.offer("any", 0.5, ceiling >> random_.below(habits_.large_bits / 2));
  for (const Bound& bound : bounds_of(field))
    if (bound.value > 0)
      draw.offer(bound.site, bound.value >= min_large_amount || max < min_large_amount ? 3 : 0.3,
                 std::min<Int128>(ceiling, bound.value));
  const Int128 limit = draw.finish().number;
  return random_.one_of({limit, limit, limit / 2 + 1, limit / 2, limit / 3, limit / 4 + 1});
}

/// Returns a copied amount, or one that is derived from it: a higher bid, a part of a balance, or the rest of a debt.
Int128 RequestBuilder::adjust(Int128 amount, std::uint64_t choice, const fbs::Type& type) {
  Draw draw(*this, static_cast<std::uint32_t>(choice), Draw::Role::amount);
  draw.offer("same", 10, amount);
  draw.offer("above", 1, amount + 1);
  draw.offer("below", 1, amount - 1);
  draw.offer("half", 1.5, amount / 2);
  draw.offer("part", 0.5, amount / (3 + random_.below(30)));
  draw.offer("double", 1, amount * 2);
  if (const std::shared_ptr<const Precedent>& main = basis_.precedents[0]) {
    const NamedValue& other = random_.pick(main->values);
    const std::optional<Int128> units = units_in(other.value, type.decimals);
    if (units && !other.is_key && *units < amount) draw.offer("rest", 2, amount - *units);
  }
  return draw.finish().number;
}

Int128 RequestBuilder::edge_number(Int128 min, Int128 max) {
  const Int128 power =
      Int128{1} << random_.below(static_cast<std::uint64_t>(std::bit_width(static_cast<std::uint64_t>(max))));
  const Int128 small = 1 + random_.below(10);
  return random_.one_of<Int128>({0, -1, -small, min, max, max, max - small, max / 2 + 1, max / 2, max / small + 1,
                                 power, power - 1, -power, Int128{1} << 31U, Int128{1} << 32U,
                                 power_of_ten(random_.below(19))});
}

}  // namespace lockstep::explore
