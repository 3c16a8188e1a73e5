// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Chooses the steps of one run, one request at a time, so that it can use the replies to the earlier ones.
///
/// Each run draws its own mix of messages, sizes of values and rates of faults, which is known as swarm testing (Groce
/// et al., ISSTA 2012). A request follows up on precedents, which are rows of the state and earlier requests. The
/// ChoiceModel tells which precedents suit which message. A request *succeeds* if it is not refused, and changes the
/// state or is a query. The result depends only on the seed and on what the generator is told. Not thread-safe.

#include <map>
#include <nlohmann/json.hpp>
#include <string>
#include <unordered_map>
#include <vector>

#include "lockstep/generator.hpp"
#include "test_kit/explore/request_builder.hpp"

namespace lockstep::explore {

class StepGenerator final : private Generator {
 public:
  struct Options {
    std::uint64_t seed = 0;
    std::uint64_t habit_seed = 0;  ///< See Habits.
    bool fails_calls = false;
    void (*generate)(Generator&) = nullptr;
  };
  /// What a generator knows of its run. Another generator can continue from a copy.
  struct Memory {
    StateRows rows = {};
    std::vector<std::shared_ptr<const Precedent>> requests = {};  ///< Those that have succeeded, oldest first.
    std::map<std::uint32_t, std::uint32_t> successes = {};        ///< By the type of the request.
    Int128 largest_deposit = 0;
  };
  struct Moment {
    std::int64_t now_ns = 0;
    std::int64_t due_ns = 0;  ///< See NextDue.
    bool has_open_batch = false;
    bool has_session = false;
    std::span<const Address> links = {};  ///< The GroupLinks that actors have called.
  };

  /// `application` must accept a message from clients. All references must outlive this object.
  StepGenerator(const Application& application, const Experience& experience, const Options& options, Memory memory);

  /// Returns the next request, or the next few, with the steps around them.
  [[nodiscard]] std::vector<Step> next(const Moment& moment);
  /// Returns a request with a new key, principal or value of one field.
  [[nodiscard]] Step vary(Step request);
  /// Returns a step that ends the run, in which the pending timers may fire.
  [[nodiscard]] Step last(const Moment& moment);

  /// Remembers a request, and returns its number for the next three functions.
  std::size_t learn_request(const Step& request, nlohmann::json fields);
  void learn_bounds(std::size_t request, std::span<const Bound> bounds);
  void learn_reply(std::size_t request, const std::string& reply, bool has_failed);
  /// Reads an actor, and returns true if it has changed. `request` is the cause of its latest handler, if there is one.
  bool learn_state(std::optional<std::size_t> request, const StateRows::Observation& observation, FeatureLog& features);

  /// Returns the choices of all requests, with their results.
  [[nodiscard]] std::vector<Trial> trials() const;
  [[nodiscard]] const Memory& memory() const { return memory_; }
  [[nodiscard]] Random& random() { return random_; }

 private:
  struct Target {
    std::uint32_t actor_type;
    std::uint32_t message_type;
    double weight;
    double quota;      ///< The number of successes that halves the weight.
    double good_hope;  ///< A Prospect::hope at which the message is worth sending.
  };
  /// How well a stage suits a message.
  struct Prospect {
    double hope;    ///< An optimistic chance of success.
    double appeal;  ///< The weight of a precedent in this stage.
  };
  /// A precedent that the next request may follow up on.
  struct Candidate {
    std::shared_ptr<const Precedent> precedent;
    double weight;
    std::span<const Prospect> prospects;  ///< One for each Target.
  };
  /// A request that has been sent.
  struct Attempt {
    Step request;
    Basis basis;
    std::shared_ptr<Precedent> precedent;
    std::size_t own_values = 0;  ///< The values of `precedent` that are not from the reply.
    std::vector<std::shared_ptr<const Precedent>> changed_rows = {};
    std::vector<Int128> increments = {};
    std::optional<Bound> last_bound = {};
    bool is_answered = false;
    bool is_refused = false;
    bool has_effect = false;

    [[nodiscard]] std::span<const NamedValue> fields() const { return std::span(precedent->values).first(own_values); }
    [[nodiscard]] bool has_failed() const { return is_answered && !has_succeeded(); }

    [[nodiscard]] bool has_succeeded() const { return is_answered && !is_refused && has_effect; }
  };

  [[nodiscard]] Step delay(const Moment& moment);
  [[nodiscard]] std::optional<std::int64_t> future_time_ns();
  [[nodiscard]] Step make_request();
  [[nodiscard]] std::optional<Step> repeat_request();
  void collect_candidates();
  [[nodiscard]] std::span<const Prospect> prospects_of(const Precedent& precedent);
  [[nodiscard]] std::size_t choose_target();
  void choose_main_precedent(std::size_t target);
  void choose_other_precedent(std::uint32_t message_type);
  [[nodiscard]] RequestBuilder builder_for(Step& request);
  void note_if_successful(const Attempt& attempt);
  [[nodiscard]] const nlohmann::json* earlier_value(std::string_view field, bool (*accepts)(const nlohmann::json&));

  std::uint64_t below(std::uint64_t bound) override { return random_.below(bound); }
  Time now() const override { return Time(Duration(now_ns_)); }
  std::optional<std::uint64_t> earlier_number(std::string_view field) override;
  std::optional<std::string> earlier_string(std::string_view field) override;
  void act_as(Principal principal) override { custom_principal_ = principal; }
  MessageBuilder& builder() override;
  void add(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload) override;

  const Application& application_;
  const Experience& experience_;
  Options options_;
  Random random_;

  // The mix of this run. All rates are percentages.
  Habits habits_;
  std::vector<Target> targets_;
  std::vector<std::uint32_t> calls_;
  double attention_ = 0;  // The age that halves the weight of a precedent.
  std::uint64_t repeat_rate_ = 0;
  std::uint64_t join_rate_ = 0;
  std::uint64_t delay_rate_ = 0;
  std::uint64_t drain_rate_ = 0;
  std::uint64_t failure_rate_ = 0;
  std::uint64_t custom_rate_ = 0;
  std::uint64_t session_rate_ = 0;
  std::uint64_t delivery_rate_ = 0;
  std::uint64_t save_rate_ = 0;

  Memory memory_;
  std::vector<Attempt> attempts_;
  std::unordered_map<std::uint64_t, std::vector<Prospect>> prospects_;  // By Precedent::stage.
  std::vector<Candidate> candidates_;  // This and the next member are for the request that is being made.
  Basis basis_;
  std::int64_t now_ns_ = 0;
  Step streak_;  // A request that is being sent again and again.
  std::uint64_t streak_left_ = 0;

  std::optional<MessageBuilder> builder_;
  std::vector<Step> custom_;  // The requests of one call of Options::generate.
  Principal custom_principal_ = anonymous;
};

}  // namespace lockstep::explore
