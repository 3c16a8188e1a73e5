// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The oracle of what the clients of one group were told. Each result is the digest of an office's history, so it also
/// implies all earlier results of that office. The rules follow docs/reference/faults.md:
///
/// * Each reply continues the history of all earlier replies, and the final history contains every result.
/// * A divergence can change digests, but not the requests or their order. Only a break may change the digest of a
///   reply, and only after an operator has confirmed it. See Doubt for the digests that no hash protects.
/// * A skip may undo a result only if an operator has confirmed it, and a committed break covers that result.
/// * A reported loss may undo any earlier result, except for the events of a held stream.

#include <fmt/format.h>

#include <algorithm>
#include <cstdint>
#include <map>
#include <string>
#include <unordered_map>
#include <utility>
#include <vector>

namespace lockstep::linked_groups {

/// One step of an office's history.
struct HistoryStep {
  std::uint64_t seq = 0;
  std::uint64_t office = 0;
  std::uint64_t length = 0;  ///< Of the history before this step.
  std::uint64_t request = 0;
  std::uint64_t previous = 0;
  std::uint64_t digest = 0;
};

/// Every step that a node or a replay has computed, by digest.
inline std::unordered_map<std::uint64_t, HistoryStep> computed_steps;

/// The digests of each office, by its key.
using Histories = std::map<std::uint64_t, std::vector<std::uint64_t>>;

class ToldResults {
 public:
  /// The results whose digests may change without a break while a divergence lasts.
  enum class Doubt {
    none,
    views,    ///< Members do not compare query results and events.
    replies,  ///< These too, because a fault has struck before every member had a hash of the request.
  };

  void note_reply(std::uint64_t digest) { new_replies_.push_back(digest); }
  /// Takes the result of a live query, or an event.
  void note_view(std::uint64_t digest) {
    if (!has_lost_) views_[digest] |= doubt_ == Doubt::none;
  }
  void note_held_event(std::uint64_t digest) { held_events_[digest] |= doubt_ == Doubt::none; }

  void set_doubt(Doubt doubt) { doubt_ = doubt; }
  /// While this is set, check_replies() waits, because the doubt of the new replies is not known yet.
  void set_waiting(bool waits) { waits_ = waits; }

  /// Lets the digests after `equal_seq` change once.
  void confirm_break(std::uint64_t equal_seq) {
    check_replies();
    for (auto& [place, claim] : replies_)
      if (claim.step.seq > equal_seq) claim.is_exact = false;
    for (Views* const views : {&views_, &held_events_})
      for (auto& [digest, is_exact] : *views) is_exact = is_exact && step_of(digest).seq <= equal_seq;
  }

  /// Gives up the results in the range of a skip's break. The later requests of an office move up in its history.
  void confirm_skip(std::uint64_t equal_seq, std::uint64_t last_seq) {
    check_replies();
    std::erase_if(replies_, [&](const auto& each) { return each.second.step.seq > equal_seq; });
    skipped_ranges_.emplace_back(equal_seq, last_seq);
  }

  /// A learner can outlive the loss, so later views may still show the lost history.
  void note_reported_loss() {
    new_replies_.clear();
    replies_.clear();
    views_.clear();
    has_lost_ = true;
  }

  /// Compares the new replies with the earlier ones.
  void check_replies() {
    if (waits_) return;
    for (const std::uint64_t digest : std::exchange(new_replies_, {})) add_reply(digest);
  }

  /// Compares all results with the final histories.
  void check_histories(const Histories& histories) {
    check_replies();
    for (const auto& [place, claim] : replies_) {
      const bool is_equal = check_step(claim.step, claim.is_exact && claim.is_told, histories, "a reply");
      if (claim.is_exact && !is_equal) ++rebuilt_digests_;
    }
    for (const auto& [views, kind] : {std::pair(&views_, "a view"), {&held_events_, "an event of a held stream"}})
      for (const auto& [digest, is_exact] : *views)
        if (!is_in_skipped_range(step_of(digest))) check_step(step_of(digest), is_exact, histories, kind);
  }

  [[nodiscard]] bool has_skipped_range() const { return !skipped_ranges_.empty(); }

  /// Returns true if a reply that no break has named continues from `digest`.
  [[nodiscard]] bool continues_from(std::uint64_t digest) const {
    const auto follows = [&](const auto& each) { return each.second.is_exact && each.second.step.previous == digest; };
    return std::ranges::any_of(replies_, follows);
  }

  /// Returns the first broken rule, or an empty string.
  [[nodiscard]] const std::string& violation() const { return violation_; }
  [[nodiscard]] std::int64_t held_events() const { return std::ssize(held_events_); }
  /// Returns the number of digests that replies imply, although their office lists others. A break keeps a hosted
  /// object as its rebuild leaves it, and later replies continue the digests of that rebuild.
  [[nodiscard]] std::int64_t rebuilt_digests() const { return rebuilt_digests_; }

 private:
  struct Claim {
    HistoryStep step;
    bool is_exact = false;  ///< Otherwise only the request must stay.
    bool is_told = false;   ///< Otherwise only a later reply implies the digest.
  };
  using Place = std::pair<std::uint64_t, std::uint64_t>;  // The office, and the length of its history.
  using Views = std::map<std::uint64_t, bool>;            // Whether each digest must stay.

  /// Returns zeros for a digest that no handler has computed, such as one with a flipped bit.
  [[nodiscard]] static HistoryStep step_of(std::uint64_t digest) {
    const auto found = computed_steps.find(digest);
    return found == computed_steps.end() ? HistoryStep() : found->second;
  }

  /// A result from before the skip can still be on its way to the client.
  [[nodiscard]] bool is_in_skipped_range(const HistoryStep& step) const {
    return std::ranges::any_of(skipped_ranges_,
                               [&](const auto& range) { return range.first < step.seq && step.seq <= range.second; });
  }

  void add_reply(std::uint64_t digest) {
    if (is_in_skipped_range(step_of(digest))) return;

    const bool is_exact = doubt_ != Doubt::replies;
    if (step_of(digest).digest == 0) return violate("a reply has a digest that no handler has computed");

    for (HistoryStep step = step_of(digest); step.digest != 0; step = step_of(step.previous)) {
      const auto [known, is_new] = replies_.try_emplace({step.office, step.length}, Claim{step});
      Claim& claim = known->second;
      const bool has_other_digest = is_exact && claim.is_exact && claim.step.digest != step.digest;
      if (claim.step.request != step.request || has_other_digest)
        return violate(fmt::format("the result of seq {} has changed, and no confirmed break names it", step.seq));

      const bool adds_nothing = !is_new && (claim.is_exact || !is_exact);
      if (is_exact) claim = {step, true, step.digest == digest || (claim.is_exact && claim.is_told)};
      if (adds_nothing) return;
    }
  }

  /// Returns true if the history has the same digest.
  bool check_step(const HistoryStep& step, bool is_exact, const Histories& histories, const char* kind) {
    if (step.digest == 0 && !is_exact) return false;

    const auto office = histories.find(step.office);
    const bool has_place = office != histories.end() && step.length < office->second.size();
    const std::uint64_t digest = has_place ? office->second[step.length] : 0;
    if (!has_place || step_of(digest).request != step.request || (is_exact && digest != step.digest))
      violate(fmt::format("the journal does not replay to {} of seq {}", kind, step.seq));
    return digest == step.digest;
  }

  void violate(std::string text) {
    if (violation_.empty()) violation_ = std::move(text);
  }

  std::vector<std::uint64_t> new_replies_;
  std::map<Place, Claim> replies_;
  Views views_;
  Views held_events_;
  std::vector<std::pair<std::uint64_t, std::uint64_t>> skipped_ranges_;  // Of seqs, each without its first.
  Doubt doubt_ = Doubt::none;
  bool waits_ = false;
  bool has_lost_ = false;
  std::int64_t rebuilt_digests_ = 0;
  std::string violation_;
};

}  // namespace lockstep::linked_groups
