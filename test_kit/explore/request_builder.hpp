// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Chooses the key, the principal and the fields of one request.
///
/// Each value is drawn from many candidates: the values of the request's precedents, new values of several sizes, and
/// the bounds that handlers have compared with the field. A candidate starts with a weight that is a guess, mostly from
/// names. The ChoiceModel corrects that weight by how often the same source of the same field has led to success.

#include <array>
#include <map>

#include "lockstep/detail/message_types.hpp"
#include "test_kit/explore/choice_model.hpp"
#include "test_kit/explore/probes.hpp"
#include "test_kit/explore/random.hpp"
#include "test_kit/explore/scenario.hpp"
#include "test_kit/explore/state_rows.hpp"

namespace lockstep::explore {

/// These names stand for the key and the principal of a request, where other names are those of its fields.
inline constexpr const char* key_field = "$key";
inline constexpr const char* principal_field = "$principal";
inline constexpr Int128 min_large_amount = 1 << 24;

/// What the earlier generations of a search have learned about the application.
struct Experience {
  ChoiceModel choices = {};
  std::map<std::uint32_t, std::vector<Bound>> bounds = {};  ///< By Bound::field. The latest of each site.

  /// Returns the choice that succeeds if a field holds the key of a row.
  [[nodiscard]] static std::uint64_t holds_key(std::uint32_t field) { return hash_of({field, name_id(key_field)}); }
  /// Returns the choice that succeeds if a field is added to a number in the state, as a deposit is.
  [[nodiscard]] static std::uint64_t is_added(std::uint32_t message_type, std::uint32_t field) {
    return hash_of({message_type, field, name_id("added")});
  }
  [[nodiscard]] bool is_deposit(std::uint32_t message_type, std::uint32_t field) const {
    return choices.observed_rate(is_added(message_type, field)) > 0.15;
  }
};

/// The kinds of values that one run prefers. All rates are percentages.
struct Habits {
  /// Runs with the same `seed` use numbers of the same sizes. The other members come from `random`.
  Habits(std::uint64_t its_seed, Random& random);

  std::uint64_t seed;
  std::uint64_t keys;  ///< Number of values for each kind of key.
  std::uint64_t first_key;
  std::uint64_t large_rate;  ///< Of the fields that hold large amounts.
  std::uint64_t large_bits;  ///< The size of those amounts, unless the field has a lower limit.
  bool is_generous;          ///< Deposits are much larger than other amounts.
  std::uint64_t blind_rate;  ///< Of the values that are chosen without the ChoiceModel.
  std::uint64_t edge_rate;
  std::uint64_t absence_rate;
};

/// What a request follows up on.
struct Basis {
  std::array<std::shared_ptr<const Precedent>, 2> precedents = {};  ///< The main one comes first. Either may be null.
  double chance = 0;                                                ///< The estimated chance of success.
  std::vector<Trial> trials = {};                                   ///< The choices so far.
};

class RequestBuilder {
 public:
  struct Context {
    const Application& application;
    const Experience& experience;
    const Habits& habits;
    Random& random;
    std::int64_t now_ns = 0;
    std::uint64_t serial = 0;    ///< The number of requests of this type that have succeeded.
    Int128 largest_deposit = 0;  ///< Of this run.
  };

  /// Each function changes `request`, and adds its choices to `basis`. The types of the actor and the message must be
  /// set.
  RequestBuilder(const Context& context, Basis& basis, Step& request);

  void build();
  /// Chooses the key, the principal or one field again.
  void vary();
  /// Sets the field of `bound` to a value at or near the bound.
  void move_to(const Bound& bound);

 private:
  class Draw;

  void make_key();
  void make_principal();
  [[nodiscard]] nlohmann::json make_object(const fbs::Object& object, int depth);
  void add_field(nlohmann::json& to, const fbs::Object& object, std::size_t id, int depth);
  [[nodiscard]] nlohmann::json make_value(const fbs::Type& type, const std::string& name, int depth);
  [[nodiscard]] nlohmann::json make_real(const std::string& name);
  [[nodiscard]] nlohmann::json make_enum(const fbs::Type& type, const std::string& name);
  [[nodiscard]] nlohmann::json make_string(const std::string& name);
  [[nodiscard]] Int128 make_number(const fbs::Type& type, const std::string& name);
  /// Returns a time or a duration, in units of `unit_ns`.
  [[nodiscard]] Int128 make_time(fbs::TimeKind kind, const std::string& name, std::int64_t unit_ns);
  [[nodiscard]] Int128 make_integer(const fbs::Type& type, const std::string& name);
  /// The unusual identifiers start at `first + gap`.
  void offer_identifiers(Draw& draw, std::uint64_t first, std::uint64_t count, std::uint64_t gap = 1001);
  void offer_amounts(Draw& draw, const fbs::Type& type, bool is_generous);
  [[nodiscard]] bool is_identifier(const std::string& name) const;
  [[nodiscard]] Int128 large_amount(std::uint32_t field, Int128 max, bool is_deposit);
  [[nodiscard]] Int128 adjust(Int128 amount, std::uint64_t choice, const fbs::Type& type);
  [[nodiscard]] Int128 edge_number(Int128 min, Int128 max);
  [[nodiscard]] std::span<const Bound> bounds_of(std::uint32_t field) const;

  Context context_;
  const Habits& habits_;
  Random& random_;
  Basis& basis_;
  Step& request_;
  const fbs::Object& type_;
  Precedent own_;                    // The values of this request so far.
  std::int64_t values_left_ = 2000;  // Bounds the size of the request.
};

}  // namespace lockstep::explore
