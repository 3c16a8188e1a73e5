// SPDX-License-Identifier: Apache-2.0
#include "test_kit/explore/step_generator.hpp"

#include <algorithm>
#include <set>

#include "base/json_text.hpp"
#include "protocols/json/message_json.hpp"
#include "runtime/core/next_due.hpp"

namespace lockstep::explore {
namespace {

constexpr std::int64_t second_ns = 1'000'000'000;
constexpr std::int64_t day_ns = 86'400 * second_ns;

Action delay_of(Action::Kind kind, std::int64_t duration_ns) {
  return {.kind = kind, .duration_ns = duration_ns};
}

void add_values(Precedent& precedent, nlohmann::json fields) {
  constexpr std::size_t max_values = 32;
  for_each_scalar(fields, "", [&](const std::string& name, nlohmann::json& value) {
    if (precedent.values.size() < max_values && !value.is_boolean() && !value.is_null())
      precedent.values.emplace_back(name, std::move(value));
  });
}

}  // namespace

StepGenerator::StepGenerator(const Application& application, const Experience& experience, const Options& options,
                             Memory memory)
    : application_(application),
      experience_(experience),
      options_(options),
      random_(options.seed),
      habits_(options.habit_seed, random_),
      memory_(std::move(memory)) {
  const auto rate = [this](std::initializer_list<std::uint64_t> rates) { return random_.one_of(rates); };
  // A message that the run avoids may still succeed once, because the others may depend on it.
  const std::uint64_t avoidance_rate = rate({0, 20, 50});
  for (const ActorType& actor : application.actors()) {
    for (const Handler& handler : actor.handlers) {
      if (!handler.is_accepted() || actor.is_link()) continue;
      const double weight = handler.is_query() ? 0.5 : random_.one_of({1, 4, 4, 8});
      const double quota = random_.percent(avoidance_rate) ? 0.02 : random_.one_of({0.5, 1.0, 3.0});
      const double good_hope = std::clamp(1.5 * experience.choices.observed_rate(handler.message_type), 0.1, 0.5);
      targets_.push_back({actor.id, handler.message_type, weight, quota, good_hope});
    }
  }
  for (const ActorType& actor : application.actors())
    for (const CallType& call : actor.calls)
      if (!actor.is_link()) calls_.push_back(call.request_type);
  if (random_.percent(25)) targets_[random_.below(targets_.size())].quota = 1000;
  attention_ = random_.one_of({3, 10, 100});
  repeat_rate_ = rate({3, 3, 8, 20});
  join_rate_ = rate({0, 25, 50, 75});
  delay_rate_ = rate({0, 5, 10, 20});
  drain_rate_ = rate({10, 50, 90});
  failure_rate_ = options.fails_calls && !calls_.empty() ? rate({0, 0, 0, 4, 15}) : 0;
  custom_rate_ = options.generate != nullptr ? rate({20, 50, 100}) : 0;
  session_rate_ = rate({0, 0, 0, 5});
  if (application.actor(detail::link_type) != nullptr) delivery_rate_ = rate({10, 40, 70});
  if (application.has_hosted_objects()) save_rate_ = rate({0, 5, 25});
}

// Schedules.

std::vector<Step> StepGenerator::next(const Moment& moment) {
  now_ns_ = moment.now_ns;
  std::vector<Step> steps;
  if (random_.percent(moment.has_open_batch ? delay_rate_ / 2 : delay_rate_)) {
    steps.push_back(delay(moment));
    now_ns_ += steps.back().duration_ns;
  }
  if (moment.due_ns == NextDue::messages_deferred && !moment.has_open_batch && random_.percent(drain_rate_))
    steps.push_back({{.kind = random_.one_of({Action::Kind::end_batch, Action::Kind::advance})}});
  if (random_.percent(failure_rate_))
    steps.push_back({{.kind = Action::Kind::fail_call, .message_type = random_.pick(calls_)}});
  if (session_rate_ != 0 && random_.percent(moment.has_session ? session_rate_ : 50))
    steps.push_back({{.kind = moment.has_session ? Action::Kind::end_session : Action::Kind::open_session}});
  if (save_rate_ != 0 && random_.percent(save_rate_)) steps.push_back({{.kind = Action::Kind::save_objects}});
  while (!moment.links.empty() && random_.percent(delivery_rate_)) {
    const auto kind = random_.percent(15) ? Action::Kind::repeat_delivery : Action::Kind::deliver;
    steps.push_back({{.kind = kind, .target = random_.pick(moment.links)}});
    if (!random_.percent(join_rate_)) steps.push_back({{.kind = Action::Kind::end_batch}});
  }
  basis_ = {};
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
  if (random_.percent(30)) duration_ns *= random_.one_of({2, 7, 12});
  if (has_deadline && random_.percent(80)) duration_ns = moment.due_ns - moment.now_ns - (random_.percent(10) ? 1 : 0);
  if (const auto time_ns = future_time_ns(); time_ns && random_.percent(40))
    duration_ns = *time_ns - moment.now_ns + random_.one_of({-1, 0, 0, 1});

  const bool is_late = moment.has_open_batch || random_.percent(50);
  return {delay_of(is_late ? Action::Kind::skip_time : Action::Kind::advance, duration_ns)};
}

/// Returns a time of the next year that the state holds. It may be a deadline without a timer.
std::optional<std::int64_t> StepGenerator::future_time_ns() {
  std::vector<std::int64_t> times_ns;
  for (std::size_t age = 0; age < memory_.rows.size(); ++age) {
    for (const NamedValue& each : memory_.rows.at(age)->values) {
      const Int128 time_ns = time_kind_of(each.value) == fbs::TimeKind::time ? *number_in(each.value) : 0;
      if (time_ns > now_ns_ && time_ns - now_ns_ < 400 * day_ns) times_ns.push_back(static_cast<std::int64_t>(time_ns));
    }
  }
  return times_ns.empty() ? std::nullopt : std::optional(random_.pick(times_ns));
}

Step StepGenerator::last(const Moment& moment) {
  const bool has_deadline = moment.due_ns != NextDue::nothing_due;
  return {delay_of(Action::Kind::advance,
                   has_deadline ? random_.one_of<std::int64_t>({0, 3600 * second_ns, 40 * day_ns}) : 0)};
}

// Requests.

Step StepGenerator::make_request() {
  if (std::optional<Step> repeated = repeat_request()) return std::move(*repeated);
  collect_candidates();
  const std::size_t target = choose_target();
  Step request{{.message_type = targets_[target].message_type, .target = {targets_[target].actor_type}}};
  choose_main_precedent(target);
  choose_other_precedent(request.message_type);
  builder_for(request).build();
  return request;
}

/// Returns a recent request, perhaps with one change, or nullopt if a new one is due.
std::optional<Step> StepGenerator::repeat_request() {
  if (attempts_.empty()) return std::nullopt;
  const Attempt& last = attempts_.back();
  if (last.has_failed() && last.request.fields == streak_.fields) streak_left_ = 0;
  if (streak_left_ != 0) {
    --streak_left_;
    return streak_;
  }
  // The last comparison of a request that has failed may be the reason.
  if (last.last_bound && last.has_failed()) {
    const std::uint64_t retry = hash_of({last.request.message_type, last.last_bound->site});
    if (random_.fraction() < std::min(2 * experience_.choices.estimate(retry), 0.8)) {
      Step request = last.request;
      builder_for(request).move_to(*last.last_bound);
      basis_.trials = {{retry}};
      return request;
    }
  }
  if (!random_.percent(repeat_rate_)) return std::nullopt;
  const std::size_t window = std::min(random_.one_of<std::size_t>({1, 3, 30}), attempts_.size());
  const Attempt& earlier = attempts_[attempts_.size() - 1 - random_.below(window)];
  if (earlier.is_refused || random_.percent(40)) return vary(earlier.request);
  return earlier.request;
}

Step StepGenerator::vary(Step request) {
  collect_candidates();
  basis_ = {};
  if (!candidates_.empty()) basis_.precedents = {random_.pick(candidates_).precedent, candidates_.front().precedent};
  builder_for(request).vary();
  basis_ = {};  // The result says little about these choices.
  return request;
}

RequestBuilder StepGenerator::builder_for(Step& request) {
  return {{application_, experience_, habits_, random_, now_ns_, memory_.successes[request.message_type],
           memory_.largest_deposit},
          basis_,
          request};
}

/// Takes the recent precedents, and a sample of the others.
void StepGenerator::collect_candidates() {
  candidates_.clear();
  const auto add_candidate = [&](const std::shared_ptr<const Precedent>& precedent, double weight) {
    if (precedent != nullptr) candidates_.push_back({precedent, weight, prospects_of(*precedent)});
  };
  const auto sample = [&](std::size_t size, std::size_t count, const auto& at) {
    for (std::size_t i = 0; i < std::min(size, count); ++i) {
      const std::size_t age = size <= count || i < count / 2 ? i : i + random_.below(size - i);
      add_candidate(at(age), attention_ / (attention_ + static_cast<double>(age)));
    }
  };
  const auto& requests = memory_.requests;
  sample(memory_.rows.size(), 24, [&](std::size_t age) { return memory_.rows.at(age); });
  sample(requests.size(), 6, [&](std::size_t age) { return requests[requests.size() - 1 - age]; });
  // A race needs a second request for the object of one that is still running.
  if (attempts_.empty() || attempts_.back().is_answered) return;
  add_candidate(attempts_.back().precedent, 1);
  add_candidate(attempts_.back().basis.precedents[0], 2);
}

/// Each message is tried on each new kind and stage, and for longer if it seems to name such an object. A stage appeals
/// if the message is likely to succeed there, but has not often done so.
std::span<const StepGenerator::Prospect> StepGenerator::prospects_of(const Precedent& precedent) {
  std::vector<Prospect>& prospects = prospects_[precedent.stage];
  if (!prospects.empty()) return prospects;
  const ChoiceModel& model = experience_.choices;
  const NamedValue& key = precedent.key();
  const bool is_actor = &key == &precedent.values.front();
  const auto names_key = [&](const fbs::Field& field) { return are_related(field.name, key.name); };
  prospects.reserve(targets_.size());
  for (const Target& target : targets_) {
    const std::uint64_t message = hash_of({target.message_type});
    const bool is_named =
        std::ranges::any_of(application_.message_types().find(target.message_type)->fields, names_key);
    const double bonus = is_named ? 0.3 : is_actor && precedent.actor.type == target.actor_type ? 0.03 : 0.005;
    const double prior = bonus + model.estimate(message + precedent.kind, 0.3);
    const double hope = model.estimate(message + precedent.stage, prior, is_named ? 5 : 1);
    const double novelty = 1 + 50 / (10 + model.successes(message + precedent.stage));
    prospects.push_back({hope, hope * hope * novelty});
  }
  return prospects;
}

/// Prefers the messages that can succeed now, and that have seldom succeeded in this run. Otherwise the easy ones would
/// fill the state with flows that never finish.
std::size_t StepGenerator::choose_target() {
  std::size_t chosen = 0;
  Lottery lottery(random_);
  for (std::size_t i = 0; i < targets_.size(); ++i) {
    const Target& target = targets_[i];
    double hope = candidates_.empty() ? experience_.choices.estimate(hash_of({target.message_type})) : 0;
    for (const Candidate& candidate : candidates_) hope = std::max(hope, candidate.prospects[i].hope);
    const double appetite = target.quota / (target.quota + memory_.successes[target.message_type]);
    const double readiness = std::min(hope / target.good_hope, 1.0);
    if (lottery.enter(target.weight * appetite * readiness * readiness)) chosen = i;
  }
  return chosen;
}

void StepGenerator::choose_main_precedent(std::size_t target) {
  const ChoiceModel& model = experience_.choices;
  const std::uint64_t message = hash_of({targets_[target].message_type});
  std::shared_ptr<const Precedent>& main = basis_.precedents[0];
  Lottery lottery(random_);
  for (const Candidate& candidate : candidates_)
    if (lottery.enter(candidate.weight * candidate.prospects[target].appeal)) main = candidate.precedent;
  basis_.trials.reserve(12);
  basis_.trials.push_back({targets_[target].message_type});
  basis_.trials.push_back({message + (main != nullptr ? main->kind : 0)});
  basis_.chance = model.observed_rate(basis_.trials.back().choice);
  if (main == nullptr) return;
  basis_.trials.push_back({message + main->stage});
  basis_.chance = model.estimate(message + main->stage, basis_.chance + 1e-6);
}

/// Many requests name two objects, such as an auction and a bidder.
void StepGenerator::choose_other_precedent(std::uint32_t message_type) {
  const std::shared_ptr<const Precedent>& main = basis_.precedents[0];
  if (main == nullptr) return;
  const std::uint64_t pairing = hash_of({message_type, main->kind});
  const auto choice_of = [&](const Precedent& other) {
    return pairing + other.kind + (other.actor == main->actor ? 1 : 0);
  };
  Lottery lottery(random_);
  for (const Candidate& other : candidates_) {
    const double lift = experience_.choices.estimate(choice_of(*other.precedent));
    const double guess = other.precedent->kind == main->kind ? 2 : 1;
    if (other.precedent != main && lottery.enter(other.weight * guess * lift * lift * lift))
      basis_.precedents[1] = other.precedent;
  }
  if (const auto& other = basis_.precedents[1])
    basis_.trials.push_back({choice_of(*other), static_cast<float>(basis_.chance)});
}

// Learning.

std::size_t StepGenerator::learn_request(const Step& request, nlohmann::json fields) {
  const std::uint64_t kind = hash_of({request.target.type, request.message_type});
  const auto precedent = std::make_shared<Precedent>(Precedent{request.target, kind, hash_of({kind})});
  precedent->values.reserve(4 + fields.size());
  precedent->values.push_back(key_of(*application_.actor(request.target.type), request.target));
  if (request.principal != anonymous) precedent->values.emplace_back(principal_field, request.principal, true);
  add_values(*precedent, std::move(fields));
  attempts_.push_back({.request = {request, request.fields},
                       .basis = std::exchange(basis_, {}),
                       .precedent = precedent,
                       .own_values = precedent->values.size(),
                       .has_effect = request.seq == 0});
  return attempts_.size() - 1;
}

void StepGenerator::learn_bounds(std::size_t request, std::span<const Bound> bounds) {
  for (const Bound& bound : bounds)
    if (bound.field != name_id(key_field)) attempts_[request].last_bound = bound;
}

void StepGenerator::learn_reply(std::size_t request, const std::string& reply, bool has_failed) {
  Attempt& attempt = attempts_[request];
  attempt.is_answered = true;
  attempt.is_refused = has_failed;
  attempt.precedent->stage = hash_of({attempt.precedent->stage});
  if (!has_failed && reply.contains(':')) add_values(*attempt.precedent, parse_json(reply));
  note_if_successful(attempt);
}

bool StepGenerator::learn_state(std::optional<std::size_t> request, const StateRows::Observation& observation,
                                FeatureLog& features) {
  const StateRows::Change change = memory_.rows.update(observation, features);
  if (!request || !change.has_changed) return change.has_changed;
  Attempt& attempt = attempts_[*request];
  attempt.changed_rows.append_range(change.rows);
  attempt.increments.append_range(change.increments);
  const bool had_effect = std::exchange(attempt.has_effect, true);
  if (!had_effect) note_if_successful(attempt);
  return true;
}

void StepGenerator::note_if_successful(const Attempt& attempt) {
  if (!attempt.has_succeeded()) return;
  memory_.requests.push_back(attempt.precedent);
  const std::uint32_t message_type = attempt.request.message_type;
  ++memory_.successes[message_type];
  const bool is_generated = !attempt.basis.trials.empty();
  Int128 deposit = 0;
  for (const NamedValue& field : attempt.fields())
    if (experience_.is_deposit(message_type, field.id)) deposit = std::max(deposit, number_in(field.value).value_or(0));
  memory_.largest_deposit = std::max(memory_.largest_deposit, deposit);
  // A streak fills a container, or takes a total beyond the limit for one request.
  if (is_generated && random_.percent(deposit >= min_large_amount ? 25 : repeat_rate_ / 5)) {
    streak_ = attempt.request;
    streak_left_ = random_.one_of({1U, 2U, 4U, 5U, 10U, 20U});
  }
}

std::vector<Trial> StepGenerator::trials() const {
  constexpr Int128 min_telling_number = 5;  // A smaller one often equals a key or an increment by chance.
  std::set<Int128> keys;
  const auto add_keys = [&](const Precedent& row) {
    for (const NamedValue& each : row.values)
      if (each.is_key) keys.insert(number_in(each.value).value_or(0));
  };
  for (std::size_t age = 0; age < memory_.rows.size(); ++age) add_keys(*memory_.rows.at(age));
  std::vector<Trial> trials;
  for (const Attempt& attempt : attempts_) {
    for (const Trial& trial : attempt.basis.trials)
      trials.push_back({trial.choice, trial.expected, attempt.has_succeeded()});
    if (attempt.basis.trials.empty() || attempt.changed_rows.empty()) continue;
    for (const auto& row : attempt.changed_rows) add_keys(*row);
    for (const NamedValue& field : attempt.fields()) {
      const Int128 number = number_in(field.value).value_or(0);
      if (field.is_key || number < min_telling_number) continue;
      trials.push_back({.choice = Experience::is_added(attempt.request.message_type, field.id),
                        .has_succeeded = std::ranges::count(attempt.increments, number) != 0});
      trials.push_back({.choice = Experience::holds_key(field.id), .has_succeeded = keys.contains(number)});
    }
  }
  return trials;
}

// The program's own generator.

/// Returns a random value with this name, or null.
const nlohmann::json* StepGenerator::earlier_value(std::string_view field, bool (*accepts)(const nlohmann::json&)) {
  const nlohmann::json* chosen = nullptr;
  Lottery lottery(random_);
  const auto search = [&](const Precedent& precedent) {
    for (const NamedValue& each : precedent.values)
      if (each.name == field && accepts(each.value) && lottery.enter(1)) chosen = &each.value;
  };
  for (const auto& request : memory_.requests) search(*request);
  for (const Attempt& attempt : attempts_)
    if (attempt.is_answered && !attempt.is_refused && !attempt.has_effect) search(*attempt.precedent);
  for (std::size_t age = 0; age < memory_.rows.size(); ++age) search(*memory_.rows.at(age));
  return chosen;
}

std::optional<std::uint64_t> StepGenerator::earlier_number(std::string_view field) {
  const nlohmann::json* const value = earlier_value(field, [](const nlohmann::json& each) {
    return each.is_number_integer() || time_kind_of(each) != fbs::TimeKind::none;
  });
  return value != nullptr ? std::optional(static_cast<std::uint64_t>(*number_in(*value))) : std::nullopt;
}

std::optional<std::string> StepGenerator::earlier_string(std::string_view field) {
  const nlohmann::json* const value = earlier_value(field, [](const nlohmann::json& each) { return each.is_string(); });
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
