// SPDX-License-Identifier: Apache-2.0
/// Loans against collateral. A borrower applies, pledges assets, draws the money, and repays it or loses the assets.
/// No handler refuses: every reply has the same type, so only the state shows whether a request has succeeded.

#include <lockstep/actor.hpp>
#include <lockstep/run.hpp>

#include "lending_generated.h"
#include "planted.hpp"

namespace lending {

constexpr std::int64_t min_loan = 500, max_cents = 10'000'000'000'000'000, late_fee = 25;
constexpr std::uint32_t max_extensions = 3;

bool is_amount(std::int64_t cents) {
  return cents > 0 && cents <= max_cents;
}

void conclude(lockstep::Context& cx, Status status, std::uint64_t reference = 0) {
  cx.reply<Outcome>(status, reference);
}

// The key is the name of the customer.
struct Account {
  static constexpr auto name = "lending.Account";
  using Keys = lockstep::StringKeys<16>;
  using Accepts = lockstep::Accepts<Fund>;
  using Receives = lockstep::Receives<Debit, Credit>;
  using Creates = lockstep::Creates<Fund>;

  lockstep::Int128 funded = 0, balance = 0;

  void on(const Fund& m, lockstep::Context& cx) {
    if (!is_amount(m.cents())) return conclude(cx, Status::Invalid);
    funded += m.cents();
    balance += m.cents();
    conclude(cx, Status::Ok);
  }
  void on(const Debit& m, lockstep::Context& cx) {
    const bool paid = balance >= m.cents();
    if (paid) balance -= m.cents();
    cx.answer<Debited>(paid);
  }
  void on(const Credit& m, lockstep::Context& cx) {
    balance += m.cents();
    cx.answer<Credited>();
  }
};

enum class Stage : std::uint8_t { applied, drawing, active, overdue, repaid, foreclosed };

struct Loan {
  lockstep::String borrower;
  std::int64_t amount = 0, charges = 0, paid = 0;
  std::int64_t incoming = 0;   // Repayments whose Debit has no outcome yet.
  lockstep::Int128 cover = 0;  // The value of the pledged assets.
  lockstep::Time due = {};
  std::uint32_t days = 0, extensions = 0;
  Stage stage = Stage::applied;

  [[nodiscard]] std::int64_t owed() const { return amount + charges - paid; }
  [[nodiscard]] bool is_running() const { return stage == Stage::active || stage == Stage::overdue; }
  [[nodiscard]] bool is_covered_by(lockstep::Int128 value) const { return 2 * value >= 3 * owed(); }
};

struct Asset {
  lockstep::String owner;
  std::int64_t value = 0;
  std::uint64_t secures = 0;     // A loan, or 0.
  std::uint64_t first_loan = 0;  // The first one that was drawn against this asset.
};

struct Bank {
  static constexpr auto name = "lending.Bank";
  using Accepts = lockstep::Accepts<Supply, Appraise, Revalue, Apply, Pledge, Release, Draw, Repay, Extend, Foreclose>;
  using Receives = lockstep::Receives<Mature>;
  using Calls = lockstep::Calls<lockstep::Call<Debit, Debited>, lockstep::Call<Credit, Credited>>;

  lockstep::Map<std::uint64_t, Loan> loans;
  lockstep::Map<std::uint64_t, Asset> assets;
  lockstep::Int128 cash = 0, receivable = 0;
  std::uint64_t last_loan = 0, last_asset = 5000;

  void on(const Supply& m, lockstep::Context& cx) {
    const auto lender = lockstep::ref<Account>(m.lender());
    if (!lender.is_valid() || !is_amount(m.cents())) return conclude(cx, Status::Invalid);
    cx.call<Debit>(lender, {.loan = 0, .cents = m.cents()});
  }

  // Collateral.

  void on(const Appraise& m, lockstep::Context& cx) {
    if (!is_amount(m.value())) return conclude(cx, Status::Invalid);
    ++last_asset;
    Asset& asset = assets[last_asset];
    asset.owner = m.owner()->string_view();
    asset.value = m.value();
    conclude(cx, Status::Ok, last_asset);
  }
  void on(const Revalue& m, lockstep::Context& cx) {
    Asset* asset = assets.get_if(m.asset());
    if (asset == nullptr || !is_amount(m.value())) return conclude(cx, Status::Invalid);
    if (asset->secures != 0) loans.at(asset->secures).cover += m.value() - asset->value;
    asset->value = m.value();
    conclude(cx, Status::Ok);
  }
  void on(const Pledge& m, lockstep::Context& cx) {
    Loan* loan = loans.get_if(m.loan());
    Asset* asset = assets.get_if(m.asset());
    if (loan == nullptr || asset == nullptr || asset->owner.view() != loan->borrower.view())
      return conclude(cx, Status::Unknown);
    if (asset->secures != 0 || loan->stage != Stage::applied) return conclude(cx, Status::WrongStage);
    asset->secures = m.loan();
    loan->cover += asset->value;
    conclude(cx, Status::Ok);
  }
  void on(const Release& m, lockstep::Context& cx) {
    Asset* asset = assets.get_if(m.asset());
    if (asset == nullptr || asset->secures == 0) return conclude(cx, Status::Unknown);
    Loan& loan = loans.at(asset->secures);
    const bool needs_cover = has_bug("release_during_draw") ? loan.is_running() : loan.stage != Stage::applied;
    if (needs_cover && !loan.is_covered_by(loan.cover - asset->value)) return conclude(cx, Status::Unsafe);
    loan.cover -= asset->value;
    asset->secures = 0;
    conclude(cx, Status::Ok);
  }

  // Borrowing.

  void on(const Apply& m, lockstep::Context& cx) {
    if (!lockstep::ref<Account>(m.borrower()).is_valid()) return conclude(cx, Status::Unknown);
    if (m.cents() < min_loan || m.cents() > max_cents || m.days() < 7 || m.days() > 365)
      return conclude(cx, Status::Invalid);
    ++last_loan;
    Loan& loan = loans[last_loan];
    loan.borrower = m.borrower()->string_view();
    loan.amount = m.cents();
    loan.days = m.days();
    conclude(cx, Status::Ok, last_loan);
  }
  void on(const Draw& m, lockstep::Context& cx) {
    Loan* loan = loans.get_if(m.loan());
    if (loan == nullptr || loan->stage != Stage::applied) return conclude(cx, Status::WrongStage);
    if (!loan->is_covered_by(loan->cover)) return conclude(cx, Status::Unsafe);
    if (cash < loan->amount) return conclude(cx, Status::NoFunds);
    if (!has_bug("cash_is_not_reserved")) cash -= loan->amount;
    loan->stage = Stage::drawing;
    loan->due = cx.now() + std::chrono::days(loan->days);
    cx.call<Credit>(lockstep::ref<Account>(loan->borrower.view()), m.loan(), loan->amount);
  }
  void answered(const Credit& m, const Credited&, lockstep::Context& cx) {
    Loan& loan = loans.at(m.loan());
    if (has_bug("cash_is_not_reserved")) cash -= loan.amount;
    for (auto&& [id, asset] : assets)
      if (asset.secures == m.loan() && asset.first_loan == 0) asset.first_loan = m.loan();
    loan.stage = Stage::active;
    receivable += loan.amount;
    charge(loan, interest_on(loan));
    cx.at<Mature>(loan.due, m.loan());
    conclude(cx, Status::Ok);
  }
  void failed(const Credit& m, lockstep::TrapKind, lockstep::Context& cx) {
    if (!has_bug("cash_is_not_reserved")) cash += m.cents();
    loans.at(m.loan()).stage = Stage::applied;
    conclude(cx, Status::Unknown);
  }
  void on(const Extend& m, lockstep::Context& cx) {
    Loan* loan = loans.get_if(m.loan());
    if (loan == nullptr || !loan->is_running() || loan->extensions == max_extensions)
      return conclude(cx, Status::WrongStage);
    ++loan->extensions;
    loan->stage = Stage::active;
    loan->due += std::chrono::days(loan->days);
    charge(*loan, interest_on(*loan));
    cx.at<Mature>(loan->due, m.loan());
    conclude(cx, Status::Ok);
  }
  void on(const Mature& m, lockstep::Context& cx) {
    Loan& loan = loans.at(m.loan());
    if (loan.stage != Stage::active || cx.now() < loan.due) return;
    loan.stage = Stage::overdue;
    charge(loan, late_fee);
  }

  // The end of a loan.

  void on(const Repay& m, lockstep::Context& cx) {
    Loan* loan = loans.get_if(m.loan());
    if (loan == nullptr || !loan->is_running()) return conclude(cx, Status::WrongStage);
    const auto payer = lockstep::ref<Account>(m.payer());
    const std::int64_t open = loan->owed() - (has_bug("concurrent_repayments") ? 0 : loan->incoming);
    if (!payer.is_valid() || m.cents() <= 0 || m.cents() > open) return conclude(cx, Status::Invalid);
    loan->incoming += m.cents();
    cx.call<Debit>(payer, m.loan(), m.cents());
  }
  void answered(const Debit& m, const Debited& answer, lockstep::Context& cx) {
    if (!answer.paid()) return failed(m, lockstep::TrapKind::refused, cx);
    cash += m.cents();
    conclude(cx, Status::Ok);
    if (m.loan() == 0) return;
    Loan& loan = loans.at(m.loan());
    loan.incoming -= m.cents();
    loan.paid += m.cents();
    receivable -= m.cents();
    if (loan.owed() != 0) return;
    const bool keeps_assets = has_bug("late_payoff_keeps_assets") && loan.stage == Stage::overdue;
    loan.stage = Stage::repaid;
    loan.cover = 0;
    for (auto&& [id, asset] : assets) {
      const bool is_freed = !has_bug("second_payoff_keeps_assets") || asset.first_loan == m.loan();
      if (asset.secures == m.loan() && is_freed && !keeps_assets) asset.secures = 0;
    }
  }
  void failed(const Debit& m, lockstep::TrapKind, lockstep::Context& cx) {
    if (m.loan() != 0) loans.at(m.loan()).incoming -= m.cents();
    conclude(cx, Status::NoFunds);
  }
  void on(const Foreclose& m, lockstep::Context& cx) {
    Loan* loan = loans.get_if(m.loan());
    if (loan == nullptr || loan->stage != Stage::overdue) return conclude(cx, Status::WrongStage);
    if (loan->incoming != 0 && !has_bug("foreclosure_during_repayment")) return conclude(cx, Status::WrongStage);
    receivable -= loan->owed();
    loan->stage = Stage::foreclosed;
    loan->cover = 0;
    assets.erase_if([&](std::uint64_t, const Asset& asset) {
      return asset.secures == m.loan() || (has_bug("seizes_released_asset") && asset.first_loan == m.loan());
    });
    conclude(cx, Status::Ok);
  }

  // Returns the interest for one term, at 8% a year.
  static std::int64_t interest_on(const Loan& loan) {
    const lockstep::Int128 product = lockstep::Int128{loan.owed()} * loan.days * 8;
    if (has_bug("interest_overflows")) return static_cast<std::int64_t>(product) / 36'500;
    return static_cast<std::int64_t>(product / 36'500);
  }
  void charge(Loan& loan, std::int64_t cents) {
    loan.charges += cents;
    receivable += cents;
  }

  void invariants(lockstep::Invariants& check) const {
    lockstep::Int128 owed = 0, cover = 0, pledged = 0;
    for (const auto& [id, loan] : loans) {
      check("no loan is overpaid", loan.owed() >= 0, "loan {}", id);
      check("charges are not negative", loan.charges >= 0, "loan {}", id);
      check("a running loan has collateral", !loan.is_running() || loan.cover > 0, "loan {}", id);
      owed += loan.is_running() ? loan.owed() : 0;
      cover += loan.cover;
    }
    for (const auto& [id, asset] : assets) pledged += asset.secures != 0 ? asset.value : 0;
    check("the cover equals the pledges", cover == pledged, "{} and {}", cover, pledged);
    check("the books match the loans", owed == receivable, "{} and {}", receivable, owed);
    check("the bank is not overdrawn", cash >= 0);
  }
  static void idle_invariants(lockstep::GlobalInvariants& check) {
    lockstep::Int128 surplus = 0;
    check.for_each<Account>([&](const Account& account) { surplus += account.balance - account.funded; });
    check.for_each<Bank>([&](const Bank& bank) { surplus += bank.cash; });
    check("money is conserved", surplus == 0, "the surplus is {}", surplus);
  }
};

}  // namespace lending

extern "C" int lending_main(int argc, char** argv) {
  return lockstep::run<lending::Account, lending::Bank>(argc, argv);
}
