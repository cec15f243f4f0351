-- The tables that fill.py keeps up to date. Amounts are in the ledger's smallest unit; numeric(39) holds 128 bits.

-- One row: the place in the change stream up to which the other tables are complete.
CREATE TABLE IF NOT EXISTS stream (
    is_only boolean PRIMARY KEY DEFAULT true CHECK (is_only),
    cursor text NOT NULL
);

CREATE TABLE IF NOT EXISTS ledgers (
    ledger bigint PRIMARY KEY,
    name text NOT NULL,
    scale integer NOT NULL
);

CREATE TABLE IF NOT EXISTS accounts (
    account numeric(39) PRIMARY KEY,
    ledger bigint NOT NULL,
    name text,
    code integer NOT NULL,
    flags text[] NOT NULL,
    created_at timestamptz NOT NULL,
    closed boolean NOT NULL,
    debits_posted numeric(39) NOT NULL DEFAULT 0,
    credits_posted numeric(39) NOT NULL DEFAULT 0,
    debits_pending numeric(39) NOT NULL DEFAULT 0,
    credits_pending numeric(39) NOT NULL DEFAULT 0
);

CREATE TABLE IF NOT EXISTS transfers (
    -- Ascends in the order of the stream, with gaps.
    position bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    transaction_id text NOT NULL,
    transaction_name text,
    -- Not a key: several transfers may have the same id, even from one account.
    id text NOT NULL,
    ledger bigint NOT NULL,
    debit numeric(39) NOT NULL,
    credit numeric(39) NOT NULL,
    amount numeric(39) NOT NULL,
    code integer NOT NULL,
    posted_at timestamptz NOT NULL,
    effective_at timestamptz
);

CREATE TABLE IF NOT EXISTS holds (
    position bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    id text NOT NULL,
    transaction_name text,
    ledger bigint NOT NULL,
    debit numeric(39) NOT NULL,
    credit numeric(39) NOT NULL,
    amount numeric(39) NOT NULL,
    code integer NOT NULL,
    begun_at timestamptz NOT NULL,
    expires_at timestamptz,
    state text NOT NULL DEFAULT 'open' CHECK (state IN ('open', 'posted', 'voided', 'expired')),
    posted numeric(39),
    ended_at timestamptz,
    -- An id is only unique among the open holds of its debit account.
    EXCLUDE (debit WITH =, id WITH =) WHERE (state = 'open')
);

-- Each change of an account's freeze, overdraft limit or metadata, with the terms after it. The last row has the present ones.
CREATE TABLE IF NOT EXISTS updates (
    position bigint GENERATED ALWAYS AS IDENTITY,
    account numeric(39),
    transaction_name text,
    made_by text,
    updated_at timestamptz NOT NULL,
    frozen text NOT NULL,
    overdraft_limit numeric(39) NOT NULL,
    PRIMARY KEY (account, position)
);

-- The transfers with this transaction_id and debit account were forced.
CREATE TABLE IF NOT EXISTS forced (
    position bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    transaction_id text NOT NULL,
    debit numeric(39) NOT NULL,
    made_by text
);

-- A closing follows all transfers of its period in the stream, so with its row, the tables have them all.
CREATE TABLE IF NOT EXISTS closings (
    position bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    ledger bigint NOT NULL,
    closed_before timestamptz NOT NULL,
    made_by text,
    closed_at timestamptz NOT NULL
);
