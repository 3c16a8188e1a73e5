// SPDX-License-Identifier: Apache-2.0
/// A card payment processor. An authorization holds a part of a card's limit for seven days. The merchant captures it
/// in one or several parts, and can refund them. The cardholder can dispute a payment. A payout transfers the
/// undisputed proceeds to the merchant's bank account, less what was returned since the previous payout.

#include <lockstep/actor.hpp>
#include <lockstep/run.hpp>

#include "payments_generated.h"
#include "planted.hpp"

namespace payments {

constexpr auto authorization_lifetime = std::chrono::days(7);

struct Card {
  static constexpr auto name = "payments.Card";
  using Accepts = lockstep::Accepts<OpenCard, Repay>;
  using Receives = lockstep::Receives<Hold, Release, Debit, Credit>;
  using Creates = lockstep::Creates<OpenCard>;

  lockstep::Principal holder = lockstep::anonymous;
  std::uint32_t limit = 0;
  std::int64_t held = 0, repaid = 0;
  std::int64_t owed = 0;  // Negative if a purchase was repaid and then refunded.

  void on(const OpenCard& m, lockstep::Context& cx) {
    if (cx.principal() == lockstep::anonymous) return cx.refuse<Refused>(Reason::NotAllowed);
    if (holder != lockstep::anonymous) return cx.refuse<Refused>(Reason::Taken);
    if (m.limit() == 0) return cx.refuse<Refused>(Reason::Invalid);
    holder = cx.principal();
    limit = m.limit();
    cx.reply<Done>();
  }
  void on(const Repay& m, lockstep::Context& cx) {
    if (m.cents() == 0 || m.cents() > owed) return cx.refuse<Refused>(Reason::Invalid);
    owed -= m.cents();
    repaid += m.cents();
    cx.reply<Done>();
  }

  void on(const Hold& m, lockstep::Context& cx) {
    if (m.cents() > limit) return cx.refuse<Refused>(Reason::Declined);
    const std::int64_t total =
        has_bug("holds_overflow") ? static_cast<std::uint32_t>(held) + m.cents() : held + m.cents();
    if (owed + total > limit) return cx.refuse<Refused>(Reason::Declined);
    held += m.cents();
    cx.answer<Held>(holder);
  }
  void on(const Release& m, lockstep::Context&) { held -= m.cents(); }
  void on(const Debit& m, lockstep::Context& cx) {
    held -= m.cents();
    owed += m.cents();
    cx.answer<Posted>();
  }
  void on(const Credit& m, lockstep::Context& cx) {
    owed -= m.cents();
    cx.answer<Posted>();
  }

  void invariants(lockstep::Invariants& check) const {
    check("a card stays within its limit", owed + held <= limit, "{} owed and {} held of {}", owed, held, limit);
  }
};

struct BankAccount {
  static constexpr auto name = "payments.BankAccount";
  using Receives = lockstep::Receives<Transfer>;

  std::int64_t cents = 0;

  void on(const Transfer& m, lockstep::Context& cx) {
    cents += m.cents();
    cx.answer<Posted>();
  }
};

struct Merchant {
  static constexpr auto name = "payments.Merchant";
  using Accepts =
      lockstep::Accepts<Enroll, Authorize, Extend, Capture, Reverse, Refund, Dispute, Withdraw, Concede, PayOut>;
  using Receives = lockstep::Receives<Expire>;
  using Sends = lockstep::Sends<Release>;
  using Calls = lockstep::Calls<lockstep::Call<Hold, Held>, lockstep::Call<Debit, Posted>,
                                lockstep::Call<Credit, Posted>, lockstep::Call<Transfer, Posted>>;
  using Creates = lockstep::Creates<Enroll>;

  enum class Stage : std::uint32_t { requested, declined, open, reversed, expired };
  struct Payment {
    std::uint64_t card = 0;
    lockstep::Principal cardholder = lockstep::anonymous, refunded_by = lockstep::anonymous;
    std::int64_t authorized = 0, captured = 0, refunded = 0, disputed = 0, charged_back = 0;
    std::int64_t paid_out = 0;
    std::int64_t in_payout = 0;  // This payment's share of the open Transfer.
    lockstep::Time deadline = {}, closed_at = {};
    lockstep::TimerId timer = {};
    Stage stage = Stage::requested;
    bool is_busy = false;  // A Debit or a Credit is open.

    [[nodiscard]] std::int64_t uncaptured() const { return authorized - captured; }
    [[nodiscard]] std::int64_t proceeds() const { return captured - refunded - charged_back; }
  };

  lockstep::Principal owner = lockstep::anonymous;
  std::uint64_t account = 0;
  lockstep::Map<std::uint64_t, Payment> payments;
  std::uint64_t next_payment = 1;
  bool is_paying_out = false;

  void on(const Enroll& m, lockstep::Context& cx) {
    if (cx.principal() == lockstep::anonymous) return cx.refuse<Refused>(Reason::NotAllowed);
    if (owner != lockstep::anonymous) return cx.refuse<Refused>(Reason::Taken);
    owner = cx.principal();
    account = m.account();
    cx.reply<Done>();
  }

  void on(const Authorize& m, lockstep::Context& cx) {
    if (cx.principal() != owner) return cx.refuse<Refused>(Reason::NotAllowed);
    if (m.cents() == 0) return cx.refuse<Refused>(Reason::Invalid);
    const std::uint64_t id = next_payment++;
    payments[id] = {.card = m.card(), .authorized = m.cents()};
    set_deadline(id, cx);
    cx.call<Hold>(lockstep::ref<Card>(m.card()), id, m.cents());
  }
  void answered(const Hold& m, const Held& answer, lockstep::Context& cx) {
    Payment& payment = payments.at(m.payment());
    payment.cardholder = answer.cardholder();
    payment.stage = Stage::open;
    finish_call(payment, cx);
    cx.reply<Authorized>(m.payment());
  }
  void failed(const Hold& m, lockstep::TrapKind, lockstep::Context& cx) {
    Payment& payment = payments.at(m.payment());
    payment.stage = Stage::declined;
    cx.cancel(payment.timer);
    cx.reply<Refused>(Reason::Declined);
  }
  void on(const Extend& m, lockstep::Context& cx) {
    if (cx.principal() != owner) return cx.refuse<Refused>(Reason::NotAllowed);
    const Payment* payment = payments.get_if(m.payment());
    if (payment == nullptr || payment->stage != Stage::open) return cx.refuse<Refused>(Reason::WrongStage);
    if (!has_bug("extend_keeps_old_timer")) cx.cancel(payment->timer);
    set_deadline(m.payment(), cx);
    cx.reply<Done>();
  }
  void on(const Expire& m, lockstep::Context& cx) {
    Payment& payment = payments.at(m.payment());
    if (payment.stage == Stage::open && !payment.is_busy) close(payment, Stage::expired, cx);
  }
  void on(const Reverse& m, lockstep::Context& cx) {
    if (cx.principal() != owner) return cx.refuse<Refused>(Reason::NotAllowed);
    Payment* payment = payments.get_if(m.payment());
    if (payment == nullptr || payment->stage != Stage::open) return cx.refuse<Refused>(Reason::WrongStage);
    if (payment->is_busy && !has_bug("reverse_during_capture")) return cx.refuse<Refused>(Reason::Busy);
    close(*payment, Stage::reversed, cx);
    cx.reply<Done>();
  }

  void on(const Capture& m, lockstep::Context& cx) {
    if (cx.principal() != owner) return cx.refuse<Refused>(Reason::NotAllowed);
    Payment* payment = payments.get_if(m.payment());
    if (payment == nullptr || payment->stage != Stage::open) return cx.refuse<Refused>(Reason::WrongStage);
    if (payment->is_busy) return cx.refuse<Refused>(Reason::Busy);
    if (m.cents() == 0 || m.cents() > payment->uncaptured()) return cx.refuse<Refused>(Reason::Invalid);
    payment->is_busy = true;
    cx.call<Debit>(lockstep::ref<Card>(payment->card), m.payment(), m.cents());
  }
  void answered(const Debit& m, const Posted&, lockstep::Context& cx) {
    Payment& payment = payments.at(m.payment());
    payment.captured += m.cents();
    finish_call(payment, cx);
    cx.reply<Done>();
  }
  void failed(const Debit& m, lockstep::TrapKind, lockstep::Context& cx) {
    finish_call(payments.at(m.payment()), cx);
    cx.reply<Refused>(Reason::Declined);
  }

  void on(const Refund& m, lockstep::Context& cx) {
    if (cx.principal() != owner && !has_bug("anyone_refunds")) return cx.refuse<Refused>(Reason::NotAllowed);
    Payment* payment = payments.get_if(m.payment());
    if (payment == nullptr || payment->disputed != 0) return cx.refuse<Refused>(Reason::WrongStage);
    if (payment->is_busy) return cx.refuse<Refused>(Reason::Busy);
    if (m.cents() == 0 || m.cents() > payment->proceeds()) return cx.refuse<Refused>(Reason::Invalid);
    payment->is_busy = true;
    cx.call<Credit>(lockstep::ref<Card>(payment->card), m.payment(), m.cents(), false);
  }
  // Opens a dispute. It ends when the cardholder withdraws it, or when the merchant concedes a chargeback.
  void on(const Dispute& m, lockstep::Context& cx) {
    Payment* payment = payments.get_if(m.payment());
    if (payment == nullptr || payment->disputed != 0) return cx.refuse<Refused>(Reason::WrongStage);
    if (cx.principal() != payment->cardholder) return cx.refuse<Refused>(Reason::NotAllowed);
    if (payment->is_busy) return cx.refuse<Refused>(Reason::Busy);
    const std::int64_t disputable =
        has_bug("dispute_ignores_refunds") ? payment->captured - payment->charged_back : payment->proceeds();
    if (m.cents() == 0 || m.cents() > disputable) return cx.refuse<Refused>(Reason::Invalid);
    payment->disputed = m.cents();
    cx.reply<Done>();
  }
  void on(const Withdraw& m, lockstep::Context& cx) {
    Payment* payment = payments.get_if(m.payment());
    if (payment == nullptr || payment->disputed == 0) return cx.refuse<Refused>(Reason::WrongStage);
    if (cx.principal() != payment->cardholder) return cx.refuse<Refused>(Reason::NotAllowed);
    if (payment->is_busy) return cx.refuse<Refused>(Reason::Busy);
    payment->disputed = 0;
    cx.reply<Done>();
  }
  void on(const Concede& m, lockstep::Context& cx) {
    if (cx.principal() != owner) return cx.refuse<Refused>(Reason::NotAllowed);
    Payment* payment = payments.get_if(m.payment());
    if (payment == nullptr || payment->disputed == 0) return cx.refuse<Refused>(Reason::WrongStage);
    if (payment->is_busy) return cx.refuse<Refused>(Reason::Busy);
    payment->is_busy = true;
    const auto cents = static_cast<std::uint32_t>(payment->disputed);
    cx.call<Credit>(lockstep::ref<Card>(payment->card), m.payment(), cents, true);
  }
  void answered(const Credit& m, const Posted&, lockstep::Context& cx) {
    Payment& payment = payments.at(m.payment());
    if (m.is_chargeback()) {
      payment.charged_back = has_bug("second_chargeback_overwrites") ? m.cents() : payment.charged_back + m.cents();
      payment.disputed = 0;
    } else {
      payment.refunded += m.cents();
      payment.refunded_by = cx.principal();
    }
    finish_call(payment, cx);
    cx.reply<Done>();
  }
  void failed(const Credit& m, lockstep::TrapKind, lockstep::Context& cx) {
    finish_call(payments.at(m.payment()), cx);
    cx.reply<Refused>(Reason::Declined);
  }

  void on(const PayOut&, lockstep::Context& cx) {
    if (cx.principal() != owner) return cx.refuse<Refused>(Reason::NotAllowed);
    if (is_paying_out) return cx.refuse<Refused>(Reason::Busy);
    std::int64_t total = 0;
    for (auto&& [id, payment] : payments) {
      payment.in_payout = payment.proceeds() - payment.disputed - payment.paid_out;
      total += payment.in_payout;
    }
    if (total <= 0) return cx.refuse<Refused>(Reason::Invalid);
    if (has_bug("payout_overflows")) total = static_cast<std::uint32_t>(total);
    is_paying_out = true;
    cx.call<Transfer>(lockstep::ref<BankAccount>(account), total);
  }
  void answered(const Transfer&, const Posted&, lockstep::Context& cx) {
    for (auto&& [id, payment] : payments) {
      if (payment.in_payout == 0) continue;
      payment.paid_out = has_bug("second_payout_overwrites") ? payment.in_payout : payment.paid_out + payment.in_payout;
    }
    is_paying_out = false;
    cx.reply<Done>();
  }
  void failed(const Transfer&, lockstep::TrapKind, lockstep::Context& cx) {
    if (!has_bug("failed_payout_stays_open")) is_paying_out = false;
    cx.reply<Refused>(Reason::Declined);
  }

  void set_deadline(std::uint64_t id, lockstep::Context& cx) {
    Payment& payment = payments.at(id);
    payment.deadline = cx.now() + authorization_lifetime;
    payment.timer = cx.at<Expire>(payment.deadline, id);
  }
  // Also ends an authorization whose timer has fired during the call.
  static void finish_call(Payment& payment, lockstep::Context& cx) {
    payment.is_busy = false;
    if (payment.stage == Stage::open && cx.now() >= payment.deadline) close(payment, Stage::expired, cx);
  }
  static void close(Payment& payment, Stage stage, lockstep::Context& cx) {
    payment.stage = stage;
    payment.closed_at = cx.now();
    if (payment.uncaptured() == 0) return;
    const std::int64_t cents = has_bug("releases_captured_part") ? payment.authorized : payment.uncaptured();
    cx.send<Release>(lockstep::ref<Card>(payment.card), static_cast<std::uint32_t>(cents));
  }

  void invariants(lockstep::Invariants& check) const {
    for (const auto& [id, payment] : payments) {
      check("captures do not exceed the authorization", payment.uncaptured() >= 0, "payment {}", id);
      check("credits do not exceed the captures", payment.proceeds() >= 0, "payment {}", id);
      check("only the merchant refunds", payment.refunded == 0 || payment.refunded_by == owner, "payment {}", id);
      check("no authorization expires early", payment.stage != Stage::expired || payment.deadline <= payment.closed_at,
            "payment {}", id);
    }
  }
  static void idle_invariants(lockstep::GlobalInvariants& check) {
    lockstep::Int128 held = 0, spent = 0, received = 0;
    check.for_each<Card>([&](const Card& card) {
      held += card.held;
      spent += card.owed + card.repaid;
    });
    check.for_each<BankAccount>([&](const BankAccount& bank_account) { received += bank_account.cents; });

    lockstep::Int128 uncaptured = 0, earned = 0, paid_out = 0;
    check.for_each<Merchant>([&](const Merchant& merchant) {
      check("every payout ends", !merchant.is_paying_out);
      for (const auto& [id, payment] : merchant.payments) {
        check("no payment stays busy", !payment.is_busy, "payment {}", id);
        if (payment.stage == Stage::open) uncaptured += payment.uncaptured();
        earned += payment.proceeds();
        paid_out += payment.paid_out;
      }
    });
    check("holds match the open authorizations", held == uncaptured, "cards hold {} for {}", held, uncaptured);
    check("money is conserved", spent == earned, "cardholders spent {} and merchants earned {}", spent, earned);
    check("payouts match the bank accounts", paid_out == received, "{} paid out and {} received", paid_out, received);
  }
};

}  // namespace payments

extern "C" int payments_main(int argc, char** argv) {
  return lockstep::run<payments::Card, payments::BankAccount, payments::Merchant>(argc, argv);
}
