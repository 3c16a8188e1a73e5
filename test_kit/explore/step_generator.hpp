// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Chooses the steps of one run, one request at a time, so that it can use the replies to the earlier ones.
///
/// Each run draws its own mix of messages, sizes of values and rates of faults, which is known as swarm testing (Groce
/// et al., ISSTA 2012). Most requests follow up on a precedent, which is an earlier request with its reply, or a sample
/// of an actor's state. They reuse its actor, its principal and its values. The result depends only on the seed and on
/// what the generator is told. Not thread-safe.

#include <map>
#include <nlohmann/json.hpp>
#include <string>
#include <vector>

#include "lockstep/generator.hpp"
#include "lockstep/state_view.hpp"
#include "test_kit/explore/scenario.hpp"

namespace lockstep::explore {

/// SplitMix64 (Steele, Lea and Flood, OOPSLA 2014). Unlike <random>, it gives the same numbers with every library.
class Random {
 public:
  explicit Random(std::uint64_t seed) : state_(seed) {}

  std::uint64_t next() {
    std::uint64_t bits = state_ += 0x9E3779B97F4A7C15U;
    bits = (bits ^ bits >> 30U) * 0xBF58476D1CE4E5B9U;
    bits = (bits ^ bits >> 27U) * 0x94D049BB133111EBU;
    return bits ^ bits >> 31U;
  }
  std::uint64_t below(std::uint64_t bound) { return bound == 0 ? 0 : next() % bound; }
  bool percent(std::uint64_t chance) { return below(100) < chance; }
  template <class Range>
  const auto& pick(const Range& items) {
    return items[below(std::size(items))];
  }
  template <class T>
  T one_of(std::initializer_list<T> items) {
    return items.begin()[below(items.size())];
  }

 private:
  std::uint64_t state_;
};

/// The numbers that handlers have compared with a field, by the name_id() of the field. A decimal counts in its units.
using Hints = std::map<std::uint32_t, std::vector<std::int64_t>>;
/// These names stand for the key and the principal of a request, where other names are those of its fields.
inline constexpr const char* key_field = "$key";
inline constexpr const char* principal_field = "$principal";

/// Returns a JSON integer, or the units of a decimal. Returns nullopt for any other value.
[[nodiscard]] std::optional<Int128> number_in(const nlohmann::json& value);

class StepGenerator final : private Generator {
 public:
  struct Options {
    std::uint64_t seed = 0;
    bool fails_calls = false;
    void (*generate)(Generator&) = nullptr;
    std::uint32_t favoured_message = 0;  ///< A type of request to send more often.
    bool is_focused = false;             ///< Sends mostly that request, and builds on the latest ones.
  };
  struct Moment {
    std::int64_t now_ns = 0;
    std::int64_t due_ns = 0;  ///< See NextDue.
    bool has_open_batch = false;
    bool has_session = false;
    std::span<const Address> links = {};  ///< The GroupLinks that actors have called.
  };

  /// `application` must accept a message from clients. All references must outlive this object.
  StepGenerator(const Application& application, const Hints& hints, const Options& options);

  /// Returns the next request, or the next few, with the steps around them.
  [[nodiscard]] std::vector<Step> next(const Moment& moment);
  /// Returns a request with a new key, principal or value of one field.
  [[nodiscard]] Step vary(Step request);
  /// Returns a step that ends the run, in which the pending timers may fire.
  [[nodiscard]] Step last(const Moment& moment);

  /// Remembers a request, and returns its number for learn_reply().
  std::size_t learn_request(const Step& request, nlohmann::json fields);
  void learn_reply(std::size_t request, const std::string& reply, bool has_failed);
  /// Remembers a few related values of an actor.
  void learn_state(const Address& actor, const StateView& state);

  /// Takes over what another generator has learned.
  void learn_from(const StepGenerator& other);

  [[nodiscard]] Random& random() { return random_; }

 private:
  struct NamedValue {
    std::string name;
    nlohmann::json value;
  };
  struct Precedent {
    Address actor;
    Principal principal = anonymous;
    std::uint32_t message_type = 0;  ///< 0 for a sample of state.
    std::string fields = {};
    std::vector<NamedValue> values = {};
  };
  struct Target {
    const ActorType* actor;
    const Handler* handler;
  };
  using Accepts = std::function<bool(const nlohmann::json&)>;

  [[nodiscard]] Step make_request();
  [[nodiscard]] Step delay(const Moment& moment);
  void choose_precedent();
  [[nodiscard]] Address make_key(const ActorType& type);
  [[nodiscard]] Principal make_principal(const Address& target);
  [[nodiscard]] nlohmann::json make_object(const fbs::Object& object, int depth);
  void add_field(nlohmann::json& to, const fbs::Object& object, std::size_t id, int depth);
  [[nodiscard]] nlohmann::json make_value(const fbs::Type& type, const std::string& owner, const std::string& name,
                                          int depth);
  [[nodiscard]] nlohmann::json make_number(const fbs::Type& type, const std::string& owner, const std::string& name);
  [[nodiscard]] Int128 edge_number(Int128 min, Int128 max);
  [[nodiscard]] std::string make_string(const std::string& name);
  [[nodiscard]] const nlohmann::json* recall(std::string_view name, const Accepts& accepts);
  [[nodiscard]] const nlohmann::json* pick(const std::vector<NamedValue>& values, std::string_view name, int closeness,
                                           const Accepts& accepts);
  [[nodiscard]] std::optional<std::int64_t> hint(std::string_view name);
  Precedent& add_precedent(Precedent precedent);
  static void remember(Precedent& precedent, const std::string& name, nlohmann::json value);
  void sample(Precedent& precedent, const std::string& name, const StateView& value, int depth);

  std::uint64_t below(std::uint64_t bound) override { return random_.below(bound); }
  std::optional<std::uint64_t> earlier_number(std::string_view field) override;
  std::optional<std::string> earlier_string(std::string_view field) override;
  void act_as(Principal principal) override { custom_principal_ = principal; }
  MessageBuilder& builder() override;
  void add(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload) override;

  const Application& application_;
  const Hints& hints_;
  Options options_;
  Random random_;

  // The mix of this run. All rates are percentages.
  std::vector<Target> targets_;  // A message occurs once for each unit of its weight.
  std::vector<std::uint32_t> calls_;
  std::uint64_t keys_ = 0;  // Number of actors of each type, and of principals.
  std::uint64_t first_key_ = 0;
  enum class Principals { none, same_as_key, mixed } principals_ = Principals::none;
  std::uint64_t follow_rate_ = 0;
  std::uint64_t retry_rate_ = 0;
  std::uint64_t edge_rate_ = 0;
  std::uint64_t absence_rate_ = 0;
  std::uint64_t join_rate_ = 0;
  std::uint64_t delay_rate_ = 0;
  std::uint64_t drain_rate_ = 0;
  std::uint64_t failure_rate_ = 0;
  std::uint64_t custom_rate_ = 0;
  std::uint64_t session_rate_ = 0;
  std::uint64_t delivery_rate_ = 0;

  std::vector<Precedent> precedents_;
  std::vector<std::size_t> promising_;    // The precedents that have not failed, oldest first.
  std::optional<std::size_t> failed_;     // The latest request, if it has failed.
  std::vector<NamedValue> values_;        // Of the precedents that have succeeded.
  const Precedent* precedent_ = nullptr;  // Of the request that is being made. May be null.
  std::int64_t now_ns_ = 0;
  std::int64_t values_left_ = 0;  // Bounds the size of a request.
  std::uint64_t serial_ = 0;

  std::optional<MessageBuilder> builder_;
  std::vector<Step> custom_;  // The requests of one call of Options::generate.
  Principal custom_principal_ = anonymous;
};

}  // namespace lockstep::explore
