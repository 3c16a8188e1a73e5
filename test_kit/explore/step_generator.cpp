// SPDX-License-Identifier: Apache-2.0
#include "test_kit/explore/step_generator.hpp"

#include <fmt/format.h>

#include <algorithm>

#include "actors/src/state_reader.hpp"
#include "base/json_text.hpp"
#include "base/text.hpp"
#include "protocols/json/json_encoder.hpp"
#include "runtime/core/next_due.hpp"

namespace lockstep::explore {
namespace {

constexpr std::int64_t second_ns = 1'000'000'000;
constexpr std::int64_t day_ns = 86'400 * second_ns;
constexpr int max_optional_depth = 4;

Int128 power_of_ten(std::uint64_t exponent) {
  Int128 power = 1;
  while (exponent-- != 0) power *= 10;
  return power;
}

nlohmann::json number_json(Int128 value, std::uint32_t decimals) {
  if (decimals == 0)
    return value < 0 ? nlohmann::json(static_cast<std::int64_t>(value))
                     : nlohmann::json(static_cast<std::uint64_t>(value));
  std::string digits = fmt::format("{:0{}}", value < 0 ? -value : value, decimals + 1);
  digits.insert(digits.size() - decimals, 1, '.');
  if (value < 0) digits.insert(0, 1, '-');
  return digits;
}

/// Returns a number in units of 10^-decimals, or nullopt if it is not a number or has more digits.
std::optional<Int128> units_in(const nlohmann::json& value, std::uint32_t decimals) {
  const std::optional<Int128> number = number_in(value);
  const auto* const text = value.get_ptr<const std::string*>();
  const std::size_t own = number && text != nullptr ? text->size() - text->find('.') - 1 : 0;
  if (!number || own > decimals) return std::nullopt;
  return *number * power_of_ten(decimals - own);
}

/// A field that names a shop.Order is probably called "order" or "order_id".
std::string field_for(const ActorType& type) {
  std::string field = type.name;
  field.erase(0, field.rfind('.') + 1);
  for (char& c : field) c = static_cast<char>(c >= 'A' && c <= 'Z' ? c - 'A' + 'a' : c);
  return field;
}

Action delay_of(Action::Kind kind, std::int64_t duration_ns) {
  return {.kind = kind, .duration_ns = duration_ns};
}

std::string small_string(std::uint64_t number) {
  return {static_cast<char>('a' + number % 26)};
}

std::string small_uuid(std::uint64_t number) {
  return fmt::format("00000000-0000-4000-8000-{:012}", number + 1);
}

}  // namespace

std::optional<Int128> number_in(const nlohmann::json& value) {
  if (value.is_number_unsigned()) return value.get<std::uint64_t>();
  if (value.is_number_integer()) return value.get<std::int64_t>();
  const auto* const text = value.get_ptr<const std::string*>();
  if (text == nullptr || std::ranges::count(*text, '.') != 1) return std::nullopt;
  std::string digits = *text;
  digits.erase(digits.find('.'), 1);
  std::int64_t units = 0;
  const auto [end, error] = std::from_chars(digits.data(), digits.data() + digits.size(), units);
  if (error != std::errc{} || end != digits.data() + digits.size()) return std::nullopt;
  return units;
}

StepGenerator::StepGenerator(const Application& application, const Hints& hints, const Options& options)
    : application_(application), hints_(hints), options_(options), random_(options.seed) {
  const auto rate = [this](std::initializer_list<std::uint64_t> rates) { return random_.one_of(rates); };
  const std::uint64_t omission_rate = rate({0, 20, 50});
  while (targets_.empty()) {
    for (const ActorType& actor : application.actors()) {
      for (const Handler& handler : actor.handlers) {
        const bool is_favoured = handler.message_type == options.favoured_message;
        if (!handler.from_clients || actor.is_link() || (!is_favoured && random_.percent(omission_rate))) continue;
        targets_.insert(targets_.end(),
                        is_favoured          ? (options.is_focused ? 64 : 16)
                        : handler.is_query() ? 1
                                             : rate({2, 4, 4, 8}),
                        {&actor, &handler});
      }
    }
  }
  for (const ActorType& actor : application.actors())
    for (const CallType& call : actor.calls)
      if (!actor.is_link()) calls_.push_back(call.request_type);
  keys_ = rate({1, 2, 2, 3});
  first_key_ = rate({0, 1, 1, 1});
  principals_ = random_.one_of({Principals::none, Principals::same_as_key, Principals::mixed, Principals::mixed});
  follow_rate_ = rate({30, 60, 85});
  retry_rate_ = rate({0, 25, 50});
  edge_rate_ = rate({0, 0, 0, 3, 10, 30});
  absence_rate_ = rate({0, 0, 0, 5, 25});
  join_rate_ = rate({0, 25, 50, 75});
  delay_rate_ = rate({0, 5, 10, 25});
  drain_rate_ = rate({10, 50, 90});
  failure_rate_ = options.fails_calls && !calls_.empty() ? rate({0, 0, 5, 20}) : 0;
  custom_rate_ = options.generate != nullptr ? rate({20, 50, 100}) : 0;
  session_rate_ = rate({0, 0, 0, 5});
  if (application.actor(detail::link_type) != nullptr) delivery_rate_ = rate({10, 40, 70});
  if (!options.is_focused) return;
  follow_rate_ = 95;
  retry_rate_ = 50;
  edge_rate_ = absence_rate_ = failure_rate_ = 0;
  delay_rate_ = rate({0, 0, 10});
}

// Schedules.

std::vector<Step> StepGenerator::next(const Moment& moment) {
  now_ns_ = moment.now_ns;
  std::vector<Step> steps;
  if (random_.percent(moment.has_open_batch ? delay_rate_ / 2 : delay_rate_)) steps.push_back(delay(moment));
  if (moment.due_ns == NextDue::messages_deferred && !moment.has_open_batch && random_.percent(drain_rate_))
    steps.push_back({{.kind = random_.one_of({Action::Kind::end_batch, Action::Kind::advance})}});
  if (random_.percent(failure_rate_))
    steps.push_back({{.kind = Action::Kind::fail_call, .message_type = random_.pick(calls_)}});
  if (session_rate_ != 0 && random_.percent(moment.has_session ? session_rate_ : 50))
    steps.push_back({{.kind = moment.has_session ? Action::Kind::end_session : Action::Kind::open_session}});
  while (!moment.links.empty() && random_.percent(delivery_rate_)) {
    const auto kind = random_.percent(15) ? Action::Kind::repeat_delivery : Action::Kind::deliver;
    steps.push_back({{.kind = kind, .target = random_.pick(moment.links)}});
    if (!random_.percent(join_rate_)) steps.push_back({{.kind = Action::Kind::end_batch}});
  }
  custom_.clear();
  custom_principal_ = anonymous;
  if (random_.percent(custom_rate_)) options_.generate(*this);
  if (custom_.empty()) custom_.push_back(make_request());
  for (Step& request : custom_) {
    steps.push_back(std::move(request));
    if (!random_.percent(join_rate_)) steps.push_back({{.kind = Action::Kind::end_batch}});
  }
  return steps;
}

/// Most delays end at the next deadline, where a timer can race with a request.
Step StepGenerator::delay(const Moment& moment) {
  const bool has_deadline = moment.due_ns > moment.now_ns && moment.due_ns - moment.now_ns < 400 * day_ns;
  std::int64_t duration_ns =
      random_.one_of({second_ns / 1000, second_ns, 60 * second_ns, 3600 * second_ns, day_ns, 31 * day_ns});
  if (has_deadline && random_.percent(80)) duration_ns = moment.due_ns - moment.now_ns - (random_.percent(10) ? 1 : 0);
  const bool is_late = moment.has_open_batch || random_.percent(50);
  return {delay_of(is_late ? Action::Kind::skip_time : Action::Kind::advance, duration_ns)};
}

Step StepGenerator::last(const Moment& moment) {
  const bool has_deadline = moment.due_ns != NextDue::nothing_due;
  return {delay_of(Action::Kind::advance,
                   has_deadline ? random_.one_of<std::int64_t>({0, 3600 * second_ns, 40 * day_ns}) : 0)};
}

// Requests.

void StepGenerator::choose_precedent() {
  precedent_ = nullptr;
  if (promising_.empty() || !random_.percent(follow_rate_)) return;
  const std::size_t window = std::min(random_.one_of<std::size_t>({1, 3, 3, 10, SIZE_MAX}), promising_.size());
  precedent_ = &precedents_[promising_[promising_.size() - 1 - random_.below(window)]];
}

Step StepGenerator::make_request() {
  const auto repeat = [](const Precedent& earlier) {
    return Step{{.message_type = earlier.message_type, .target = earlier.actor, .principal = earlier.principal},
                earlier.fields};
  };
  // A request that has failed may be one field away from success.
  if (const auto failed = std::exchange(failed_, std::nullopt); failed && random_.percent(retry_rate_))
    return vary(repeat(precedents_[*failed]));
  choose_precedent();
  if (precedent_ != nullptr && precedent_->message_type != 0 && random_.percent(12))
    return random_.percent(50) ? repeat(*precedent_) : vary(repeat(*precedent_));
  const Target target = random_.pick(targets_);
  Step request{{.message_type = target.handler->message_type, .target = make_key(*target.actor)}};
  request.principal = make_principal(request.target);
  values_left_ = 2000;
  request.fields = json_text(make_object(*application_.message_types().find(request.message_type), 0));
  return request;
}

Step StepGenerator::vary(Step request) {
  choose_precedent();
  const fbs::Object& type = *application_.message_types().find(request.message_type);
  if (type.fields.empty() || random_.percent(25)) {
    if (random_.percent(60)) {
      request.target = make_key(*application_.actor(request.target.type));
    } else {
      request.principal = first_key_ + random_.below(keys_ + 1);
    }
  } else {
    nlohmann::json fields = parse_json(request.fields);
    values_left_ = 2000;
    add_field(fields, type, random_.below(type.fields.size()), 0);
    request.fields = json_text(fields);
  }
  return request;
}

Address StepGenerator::make_key(const ActorType& type) {
  if (precedent_ != nullptr && precedent_->actor.type == type.id && random_.percent(80)) return precedent_->actor;
  const KeyRule& rule = type.keys;
  const auto address_of = [&](const nlohmann::json& value) -> std::optional<Address> {
    if (rule.is_integer() ? !value.is_number_unsigned() : !value.is_string()) return std::nullopt;
    return rule.parse(type.id,
                      value.is_string() ? value.get<std::string>() : std::to_string(value.get<std::uint64_t>()));
  };
  if (random_.percent(25))
    if (const auto* value = recall(field_for(type), [&](const auto& each) { return address_of(each).has_value(); }))
      return *address_of(*value);
  for (int tries = random_.percent(75) ? 5 : 0; tries > 0 && !promising_.empty(); --tries)
    if (const Address& earlier = precedents_[random_.pick(promising_)].actor; earlier.type == type.id) return earlier;
  const std::uint64_t number = random_.below(keys_);
  if (!rule.is_integer())
    return Address::of(type.id,
                       StringKey::of(rule.kind == KeyRule::Kind::uuid ? small_uuid(number) : small_string(number)));
  std::uint64_t key = std::max(rule.first, first_key_) + number;
  if (random_.percent(edge_rate_ / 4)) key = random_.one_of({rule.first, rule.last});
  if (random_.percent(3)) key = static_cast<std::uint64_t>(hint(key_field).value_or(static_cast<std::int64_t>(key)));
  return {type.id, 0, std::clamp(key, rule.first, rule.last)};
}

Principal StepGenerator::make_principal(const Address& target) {
  if (principals_ == Principals::none) return anonymous;
  if (const auto compared = random_.percent(15) ? hint(principal_field) : std::nullopt)
    return static_cast<Principal>(*compared);
  if (target.string_key.empty() && random_.percent(principals_ == Principals::same_as_key ? 85 : 15)) return target.key;
  if (precedent_ != nullptr && random_.percent(65)) return precedent_->principal;
  if (const auto* value = random_.percent(10) ? recall("owner", &nlohmann::json::is_number_unsigned) : nullptr)
    return value->get<Principal>();
  return random_.percent(5) ? anonymous : 1 + random_.below(keys_ + 1);
}

nlohmann::json StepGenerator::make_object(const fbs::Object& object, int depth) {
  nlohmann::json members = nlohmann::json::object();
  // A table that requires itself has no finite value. The encoder rejects the result.
  for (std::size_t id = 0; id < object.fields.size() && depth < 16; ++id) add_field(members, object, id, depth);
  return members;
}

void StepGenerator::add_field(nlohmann::json& to, const fbs::Object& object, std::size_t id, int depth) {
  const fbs::Field& field = object.fields[id];
  const bool is_union_tag = id + 1 < object.fields.size() && object.fields[id + 1].type.kind == fbs::Kind::union_value;
  if (field.deprecated || is_union_tag) return;
  const bool is_union = field.type.kind == fbs::Kind::union_value;
  to.erase(field.name);
  if (is_union) to.erase(field.name + "_type");
  const bool is_too_large = !field.type.is_inline() && (depth >= max_optional_depth || values_left_ <= 0);
  if (!object.type.is_inline() && !field.required && (is_too_large || random_.percent(absence_rate_))) return;
  if (is_union && field.type.enumeration->values.size() < 2) return;

  std::uint64_t count = field.array_length != 0 ? field.array_length : 1;
  if (field.is_vector)
    count = random_.percent(edge_rate_) ? random_.one_of<std::uint64_t>({0, 0, 17, 70, 1100}) : 1 + random_.below(3);
  nlohmann::json values = nlohmann::json::array(), tags = nlohmann::json::array();
  for (std::uint64_t i = 0; i < count && (!field.is_vector || values_left_ > 0); ++i) {
    const fbs::Type* type = &field.type;
    if (is_union) {
      const auto& member = type->enumeration->values[1 + random_.below(type->enumeration->values.size() - 1)];
      tags.push_back(member.name);
      type = &member.member;
    }
    values.push_back(make_value(*type, object.name, field.name, depth));
  }
  const bool is_list = field.is_vector || field.array_length != 0;
  if (is_union) to[field.name + "_type"] = std::move(is_list ? tags : tags[0]);
  to[field.name] = std::move(is_list ? values : values[0]);
}

nlohmann::json StepGenerator::make_value(const fbs::Type& type, const std::string& owner, const std::string& name,
                                         int depth) {
  --values_left_;
  if (type.object != nullptr) return make_object(*type.object, depth + 1);
  if (type.kind == fbs::Kind::boolean) return random_.percent(50);
  if (type.kind == fbs::Kind::string || type.kind == fbs::Kind::flexbuffer) return make_string(name);
  if (type.kind == fbs::Kind::real) {
    if (random_.percent(edge_rate_))
      return random_.one_of<nlohmann::json>({0.0, -1.0, 0.1, 1e-30, 3e38, -3e38, "nan", "inf", "-inf"});
    const nlohmann::json* const earlier = recall(name, &nlohmann::json::is_number_float);
    return earlier != nullptr ? *earlier : nlohmann::json(static_cast<double>(random_.below(41)) / 4);
  }
  if (type.enumeration == nullptr || type.enumeration->values.empty()) return make_number(type, owner, name);
  // The native protocol accepts a value that the schema does not declare.
  if (random_.percent(edge_rate_ / 2)) return fbs::range_of(type).max;
  const auto is_declared = [&](const nlohmann::json& earlier) {
    return std::ranges::any_of(type.enumeration->values, [&](const auto& each) { return earlier == each.name; });
  };
  if (const nlohmann::json* const earlier = random_.percent(60) ? recall(name, is_declared) : nullptr) return *earlier;
  const fbs::Enum::Value& value = random_.pick(type.enumeration->values);
  if (!type.enumeration->bit_flags) return value.name;
  return random_.percent(20) ? 0 : value.bits | random_.pick(type.enumeration->values).bits;
}

nlohmann::json StepGenerator::make_number(const fbs::Type& type, const std::string& owner, const std::string& name) {
  const fbs::IntegerRange range = fbs::range_of(type);
  const Int128 min = range.min, max = range.max;
  const auto result = [&](Int128 value) { return number_json(std::clamp(value, min, max), type.decimals); };
  const auto nearby = [&](Int128 value, std::uint64_t rate) {
    return random_.percent(rate) ? value + random_.one_of({-1, 1}) : value;
  };
  const auto fits = [&](const nlohmann::json& value) {
    const std::optional<Int128> units = units_in(value, type.decimals);
    return units && *units >= min && *units <= max;
  };
  // The habit of a field lasts for the run, so that deposits can be large while prices are small.
  Random habit(options_.seed + (std::uint64_t{name_id(owner)} << 32U | name_id(name)));
  const std::uint64_t style = habit.below(100);
  if (random_.percent(habit.percent(20) ? 3 * edge_rate_ : edge_rate_ / 2)) return result(edge_number(min, max));
  if (const auto compared = random_.percent(habit.percent(25) ? 50 : 5) ? hint(name) : std::nullopt)
    return result(nearby(*compared, 40));
  if (style < 15 && random_.percent(85)) return result(++serial_ * power_of_ten(type.decimals));  // A new ID.
  if (style >= 94 && type.bytes == 8 && type.decimals == 0)                                       // A deadline.
    return result((now_ns_ + static_cast<std::int64_t>(1 + random_.below(60)) * second_ns) /
                  habit.one_of<std::int64_t>({1, 1'000'000, second_ns}));
  if (style >= 35 || random_.percent(20))
    if (const nlohmann::json* const earlier = recall(name, fits))
      return result(nearby(*units_in(*earlier, type.decimals), 5));
  const auto largest = habit.one_of<std::uint64_t>({keys_, keys_, 3, 3, 10, 10, 100, 1000, 100'000});
  const Int128 whole = random_.percent(habit.one_of({3U, 3U, 3U, 30U}))
                           ? 0
                           : std::min<std::uint64_t>(first_key_, 1) + random_.below(largest);
  const Int128 unit = power_of_ten(type.decimals);
  return result(whole * unit +
                (random_.percent(habit.one_of({0U, 50U})) ? random_.below(static_cast<std::uint64_t>(unit)) : 0));
}

Int128 StepGenerator::edge_number(Int128 min, Int128 max) {
  const Int128 power =
      Int128{1} << random_.below(static_cast<std::uint64_t>(std::bit_width(static_cast<std::uint64_t>(max))));
  const Int128 small = 1 + random_.below(10);
  return random_.one_of<Int128>({0, -1, -small, min, max, max, max - small, max / 2 + 1, max / 2, max / small + 1,
                                 power, power - 1, -power, Int128{1} << 31U, Int128{1} << 32U,
                                 power_of_ten(random_.below(19))});
}

std::string StepGenerator::make_string(const std::string& name) {
  if (random_.percent(edge_rate_))
    return random_.one_of<std::string>({"", "", " ", "A", "0", "-1", "\xc3\xa9", std::string(1, '\0'), small_uuid(0),
                                        std::string(13, 'x'), std::string(65, 'x'),
                                        std::string(values_left_ > 1900 ? 300 : 20, 'x')});
  if (const nlohmann::json* const earlier = recall(name, &nlohmann::json::is_string))
    return earlier->get<std::string>();
  return small_string(
      random_.below(Random(options_.seed + name_id(name)).one_of({keys_, keys_ + 1, std::uint64_t{8}})));
}

// Memory.

/// Returns an earlier value that suits a field, or null if the field should get a new one.
const nlohmann::json* StepGenerator::recall(std::string_view name, const Accepts& accepts) {
  if (precedent_ != nullptr) {
    constexpr std::uint64_t rates[] = {70, 70, 25};
    for (int closeness = 2; closeness >= 0; --closeness) {
      const nlohmann::json* const value = pick(precedent_->values, name, closeness, accepts);
      if (value != nullptr && random_.percent(rates[2 - closeness])) return value;
    }
  }
  const std::uint64_t choice = random_.below(100);
  return choice < 45 ? pick(values_, name, choice < 20 ? 2 : choice < 35 ? 1 : 0, accepts) : nullptr;
}

/// Returns a random acceptable value, or null. Its name is equal to `name` for a `closeness` of 2, and related for 1.
const nlohmann::json* StepGenerator::pick(const std::vector<NamedValue>& values, std::string_view name, int closeness,
                                          const Accepts& accepts) {
  constexpr std::size_t max_tries = 200;
  const nlohmann::json* chosen = nullptr;
  const std::size_t start = random_.below(values.size());
  for (std::size_t i = 0, found = 0; i < std::min(values.size(), max_tries) && found < 4; ++i) {
    const NamedValue& each = values[(start + i) % values.size()];
    const bool is_close =
        closeness == 2 ? each.name == name : closeness == 0 || (each.name != name && are_related(each.name, name));
    if (is_close && accepts(each.value) && random_.below(++found) == 0) chosen = &each.value;
  }
  return chosen;
}

std::optional<std::int64_t> StepGenerator::hint(std::string_view name) {
  const auto found = hints_.find(name_id(name));
  return found == hints_.end() ? std::nullopt : std::optional(random_.pick(found->second));
}

void StepGenerator::remember(Precedent& precedent, const std::string& name, nlohmann::json value) {
  constexpr std::size_t max_values = 48;
  if (precedent.values.size() == max_values || value.is_boolean() || value.is_null()) return;
  precedent.values.push_back({name, std::move(value)});
}

StepGenerator::Precedent& StepGenerator::add_precedent(Precedent precedent) {
  promising_.push_back(precedents_.size());
  Precedent& added = precedents_.emplace_back(std::move(precedent));
  const Address& actor = added.actor;
  remember(added, field_for(*application_.actor(actor.type)),
           actor.string_key.empty() ? nlohmann::json(actor.key) : nlohmann::json(actor.string_key.view()));
  return added;
}

std::size_t StepGenerator::learn_request(const Step& request, nlohmann::json fields) {
  Precedent& added = add_precedent({request.target, request.principal, request.message_type, request.fields});
  if (request.principal != anonymous) remember(added, principal_field, request.principal);
  for_each_scalar(fields, "",
                  [&](const std::string& name, nlohmann::json& value) { remember(added, name, std::move(value)); });
  return precedents_.size() - 1;
}

void StepGenerator::learn_reply(std::size_t request, const std::string& reply, bool has_failed) {
  if (has_failed) failed_ = request;
  if (has_failed && random_.percent(95)) return static_cast<void>(std::erase(promising_, request));
  Precedent& precedent = precedents_[request];
  nlohmann::json fields = reply.empty() ? nlohmann::json() : parse_json(reply);
  for_each_scalar(fields, "",
                  [&](const std::string& name, nlohmann::json& value) { remember(precedent, name, std::move(value)); });
  values_.insert(values_.end(), precedent.values.begin(), precedent.values.end());
}

void StepGenerator::learn_from(const StepGenerator& other) {
  precedents_ = other.precedents_;
  promising_ = other.promising_;
  values_ = other.values_;
}

void StepGenerator::learn_state(const Address& actor, const StateView& state) {
  Precedent& added = add_precedent({actor});
  sample(added, "", state, 0);
  const nlohmann::json* const number =
      pick(added.values, "owner", random_.one_of({2, 0}), &nlohmann::json::is_number_unsigned);
  added.principal = number != nullptr ? number->get<Principal>() : 1 + random_.below(keys_);
  values_.insert(values_.end(), added.values.begin(), added.values.end());
}

/// Remembers each field of a struct, and one element of each container.
void StepGenerator::sample(Precedent& precedent, const std::string& name, const StateView& value, int depth) {
  constexpr std::uint64_t max_skipped = 10'000;
  using ValueKind = detail::StateReader::Kind;
  detail::StateWalk walk;
  const detail::StateReader reader(value, walk);
  if (reader.kind() == ValueKind::number || reader.kind() == ValueKind::string)
    return remember(precedent, name,
                    value.type().kind == "fixed" ? nlohmann::json(value.text()) : parse_json(value.json()));
  if (reader.is_scalar() || reader.kind() == ValueKind::stream || depth == 8) return;
  const bool is_struct = reader.kind() == ValueKind::structure;
  const auto visit = [&](const StateEntry& entry) {
    if (entry.key) sample(precedent, name + "_id", *entry.key, depth + 1);
    sample(precedent, is_struct ? std::string(entry.name) : name, entry.value, depth + 1);
    return is_struct;
  };
  reader.for_each(visit, is_struct ? 0 : random_.below(std::min(reader.size(), max_skipped)));
}

// The program's own generator.

std::optional<std::uint64_t> StepGenerator::earlier_number(std::string_view field) {
  const nlohmann::json* const value = pick(values_, field, 2, &nlohmann::json::is_number_integer);
  return value != nullptr ? std::optional(static_cast<std::uint64_t>(*number_in(*value))) : std::nullopt;
}

std::optional<std::string> StepGenerator::earlier_string(std::string_view field) {
  const nlohmann::json* const value = pick(values_, field, 2, &nlohmann::json::is_string);
  return value != nullptr ? std::optional(value->get<std::string>()) : std::nullopt;
}

MessageBuilder& StepGenerator::builder() {
  return builder_ ? *builder_ : builder_.emplace(Limits{}.message_bytes);
}

void StepGenerator::add(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload) {
  const Handler* const handler = application_.find(to.type, message_type);
  if (handler == nullptr || !application_.verify(*handler, payload)) return;  // A node would reject the request.
  custom_.push_back({{.message_type = message_type, .target = to, .principal = custom_principal_},
                     fbs::message_to_json(*application_.message_types().find(message_type), payload)});
}

}  // namespace lockstep::explore
