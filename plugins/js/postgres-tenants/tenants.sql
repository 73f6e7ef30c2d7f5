create table tenants (host text primary key, plan text not null);
insert into tenants values ('acme.example.com', 'gold'), ('tiny.example.com', 'free');
